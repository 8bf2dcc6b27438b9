package cli

import (
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/doctor"

	"github.com/spf13/cobra"
)

func (a *app) doctorCmd() *cobra.Command {
	return &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose the cluster, and say how to fix what is wrong",
		Long: `Collect problems from every node, and say how to fix them.

Each finding has a stable code, such as D010. A warning means less redundancy or
capacity than there should be; an error affects apps now or soon. The exit code is
1 if there is an error.`,
		Example: "  appliance doctor\n  appliance doctor --json",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			var r doctor.Report
			if err := c.Get(cmd.Context(), "/doctor", &r); err != nil {
				return err
			}
			if err := a.show(r, func(p *ui.Printer) { printReport(p, r) }); err != nil {
				return err
			}
			if r.Bad() {
				return &exitError{code: exitFailed}
			}
			return nil
		},
	}
}

func printReport(p *ui.Printer, r doctor.Report) {
	printChecked(p, r)
	if r.BackedUp != nil {
		p.Line("%s", doctor.LastBackup(*r.BackedUp, time.Now()))
	}
	p.Line("")
	p.Line("ports that must be reachable (for what: appliance ports show)")
	p.Row("PORT", "PROTOCOL", "ON", "REACHABLE FROM")
	for _, n := range r.Ports {
		p.Row(n.Ports(), n.Protocol, n.On, n.From)
	}
}

func printChecked(p *ui.Printer, r doctor.Report) {
	if len(r.Findings) == 0 {
		p.Line("no problems found on %s (checked: %s)", ui.Count(len(r.Checked), "node"), strings.Join(r.Checks, ", "))
		return
	}
	errors, warnings := 0, 0
	for _, f := range r.Findings {
		if f.Severity == doctor.Error {
			errors++
		} else {
			warnings++
		}
		printFinding(p, f)
	}
	p.Line("")
	p.Line("%s, %s on %s (collected by %s)", ui.Count(errors, "error"), ui.Count(warnings, "warning"), ui.Count(len(r.Checked), "node"), r.Node)
}

func printFinding(p *ui.Printer, f doctor.Finding) {
	since := ""
	if !f.Since.IsZero() {
		since = " (for " + ui.Since(f.Since) + ")"
	}
	p.Line("%-7s %s %s%s%s", f.Severity, f.Code, where(f), f.What, since)
	if f.Why != "" {
		p.Line("  why: %s", f.Why)
	}
	if f.Fix != "" {
		p.Line("  fix: %s", f.Fix)
	}
	if f.Hidden > 0 {
		p.Line("  %s that may be a consequence: not shown", ui.Count(f.Hidden, "finding"))
	}
}

func where(f doctor.Finding) string {
	if f.Node == "" {
		return ""
	}
	return f.Node + ": "
}

// statusFindings is the maximum number of findings in the status.
const statusFindings = 8

// printFindings shows the worst findings, one line each. A node of an older version
// sends only warnings.
func printFindings(p *ui.Printer, st api.Status) {
	for i, f := range st.Findings {
		if i == statusFindings {
			p.Line("and %d more", len(st.Findings)-i)
			break
		}
		p.Line("%s: %s%s (%s)", f.Severity, where(f), f.What, f.Code)
	}
	if len(st.Findings) > 0 {
		p.Line("how to fix it: appliance doctor")
		return
	}
	for _, w := range st.Warnings {
		p.Line("warning: %s", w)
	}
}
