package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http/httptrace"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/node/trust"
	"appliance/node/virtualip"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/sleep"

	"github.com/spf13/cobra"
)

// identity adds the flags that init and join share.
func identity(cmd *cobra.Command, c *config.Config) {
	f := cmd.Flags()
	f.StringVar(&c.Name, "name", "", "name of this node (default: the host name)")
	f.StringVar(&c.Advertise, "advertise", "", "IP address at which other nodes reach this one (default: the one it uses to reach them)")
	f.StringVar(&c.Runtime, "runtime", "", "docker, containerd or embedded (default: Docker if its socket answers, else embedded)")
	f.StringToStringVar(&c.Attributes, "attribute", nil, "attributes of this node for placing apps, for example env=test")
	f.StringVar(&c.Interface, "interface", "", "network interface for the virtual address (default: that of --advertise)")
	f.BoolVar(&c.Ingress, "ingress", true, "serve visitors on ports 80, 443 and the public ports of apps")
	f.Var((*negated)(&c.NoHTTPS), "https", "serve HTTPS on port 443")
	f.Lookup("https").NoOptDefVal = "true"
	f.BoolVar(&c.DNS53, "dns", true, "answer DNS on port 53 too, if it is free")
	f.Var((*amount)(&c.CPUs), "cpus", "CPUs offered to apps (default: all)")
	f.Var((*amount)(&c.MemoryMB), "memory", "MiB of memory offered to apps (default: all)")
	f.StringVar(&c.Data, "data", config.DefaultData, "data directory")
	_ = f.MarkHidden("data") // for tests: other verbs expect the default directory
}

// negated is a flag that is on by default, for a setting that is off by default.
type negated bool

func (n *negated) Set(s string) error {
	on, err := strconv.ParseBool(s)
	*n = negated(!on)
	return err
}

func (n *negated) String() string { return strconv.FormatBool(!bool(*n)) }

func (*negated) Type() string { return "bool" }

// amount is a flag value that cannot be zero, which means "all" in the configuration.
type amount float64

func (n *amount) Set(s string) error {
	v, err := strconv.ParseFloat(s, 64)
	if err != nil || !(v > 0) || math.IsInf(v, 0) {
		return errors.New("must be a number above 0; to run no apps on a node, drain it: appliance drain NODE")
	}
	*n = amount(v)
	return nil
}

func (n *amount) String() string { return strconv.FormatFloat(float64(*n), 'g', -1, 64) }

func (*amount) Type() string { return "float" }

// canStart returns an error if a node with this configuration cannot start on this machine, or must not. Ports matter only
// if it is to start now.
func canStart(c config.Config, noStart bool) error {
	if err := c.Unclaimed(); err != nil || noStart {
		return err
	}
	if c.VIP != "" && c.Ingress {
		if err := c.Validate(); err != nil {
			return err
		}
		if err := virtualip.Check(c, c.VIP); err != nil {
			return err
		}
	}
	return visitorsPorts(c)
}

// visitorsPorts returns an error if another program of this machine serves visitors.
func visitorsPorts(c config.Config) error {
	for _, p := range []struct {
		port  string
		wants bool
		fix   string
	}{{"80", c.Ingress, "--ingress=false, which leaves it both 80 and 443"}, {"443", c.Ingress && !c.NoHTTPS, "--https=false"}} {
		if !p.wants {
			continue
		}
		ln, err := net.Listen("tcp", ":"+p.port)
		if err != nil {
			return model.Errorf(model.CodeConflict, "port %s of this machine is not free", p.port).Because("%v", err).
				Try("stop the program that uses it (ss -ltnp shows it), or add %s", p.fix)
		}
		ln.Close()
	}
	return nil
}

// noAddress is for init and join, where --address is easily taken for --advertise. Unlike onlyHere it lets the variables
// pass: nobody expects these commands to change a node that they name.
func noAddress(cmd *cobra.Command) error {
	for _, flag := range []string{"address", "lab"} {
		if cmd.Flags().Changed(flag) {
			return model.Errorf(model.CodeInvalid, "%s does not take --%s", cmd.CommandPath(), flag).Because("it makes a node of the machine where it runs").
				Try("run it on that machine; the address of the new node is set with --advertise")
		}
	}
	return nil
}

func (a *app) initCmd() *cobra.Command {
	c := config.Config{Run: config.DefaultRun}
	var o trust.InitOptions
	var role, issuer string
	var noStart bool
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a cluster, with this machine as its first master",
		Long: `Create a cluster, with this machine as its first master. It runs apps, too,
unless --role says otherwise.

It prints the commands that add other machines, and an API token for use from
other machines. Both are shown only once.`,
		Example: "  appliance init\n  appliance init --role master --advertise 192.168.56.11 --vip 192.168.56.100",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cmp.Or(noAddress(cmd), c.SetRole(role)); err != nil {
				return err
			}
			if c.Role != model.RoleMaster {
				return model.Errorf(model.CodeInvalid, "the first machine of a cluster is a master").Try("leave out --role, or choose master")
			}
			switch known := model.LetsEncrypt(); issuer {
			case known.Name:
				o.Issuers = []model.Issuer{known}
			case "none":
			default:
				return model.Errorf(model.CodeInvalid, "the issuer %q is not known", issuer).
					Try("use %s or none; others can be added later: appliance cert issuer add NAME", known.Name)
			}
			if err := config.NeedRoot(); err != nil {
				return err
			}
			if err := c.Detect(""); err != nil {
				return err
			}
			if err := canStart(c, noStart); err != nil {
				return err
			}
			f, err := trust.Init(c, o)
			if err != nil {
				return err
			}
			if !noStart {
				if err := a.startService(cmd.Context()); err != nil {
					return err
				}
			}
			return a.show(f, func(p *ui.Printer) { printCreated(p, c, f, noStart) })
		},
	}
	identity(cmd, &c)
	f := cmd.Flags()
	f.StringVar(&role, "role", config.MasterAndAgent, "master, or "+config.MasterAndAgent+", which runs apps, too")
	f.StringVar(&c.VIP, "vip", "", "virtual IP address for visitors, held by one master at a time; appliance set --vip changes it")
	f.StringVar(&o.Cluster, "cluster", "appliance", "name of the cluster")
	f.StringSliceVar(&o.Environments, "environment", []string{"test", "production"}, "environments to create")
	f.DurationVar(&o.TokenTTL, "token-ttl", 24*time.Hour, "how long the join tokens are valid; 0: no expiry")
	f.StringVar(&issuer, "issuer", model.LetsEncrypt().Name, "CA that signs certificates for public host names of apps: letsencrypt, or none")
	f.BoolVar(&noStart, "no-start", false, "do not start the service; to run the node: appliance run")
	return cmd
}

func printCreated(p *ui.Printer, c config.Config, f trust.Founded, noStart bool) {
	p.Line("created cluster %s with %s at %s as its first master", f.Cluster, f.Name, f.Address)
	if noStart {
		p.Line("start it with: appliance run")
	}
	if c.Apps {
		p.Line("it runs apps, too: appliance deploy -f compose.yaml")
	}
	if c.Alone() {
		p.Line("other machines can join when it has another address than %s: appliance set --advertise ADDRESS", c.Advertise)
		return
	}
	p.Line("")
	p.Line("add two more masters (three tolerate the loss of one):")
	role := ""
	if c.Apps {
		role = " --role " + config.MasterAndAgent
	}
	p.Line("  appliance join %s%s --token %s", f.Address, role, f.Join["master"])
	p.Line("add agents, which run the apps:")
	p.Line("  appliance join %s --token %s", f.Address, f.Join["agent"])
	if !f.Expires.IsZero() {
		p.Line("the tokens are valid until %s", f.Expires.Local().Format(time.DateTime))
	}
	p.Line("")
	p.Line("API token of the operator, for use from other machines (shown once):")
	p.Line("  %s", f.APIToken)
}

func (a *app) joinCmd() *cobra.Command {
	c := config.Config{Run: config.DefaultRun}
	var token, role string
	var noStart bool
	cmd := &cobra.Command{
		Use:     "join MASTER --token TOKEN",
		Short:   "Add this machine to a cluster",
		Long:    "Add this machine to a cluster. MASTER is the address of any master. The token\ndetermines whether this machine becomes a master or an agent, and it identifies\nthe cluster.",
		Example: "  appliance join 192.168.56.11 --token APPL1-agent-... --attribute env=test",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := noAddress(cmd); err != nil {
				return err
			}
			if token == "" {
				return model.Errorf(model.CodeInvalid, "a machine needs a token to join").Try("appliance init printed one; create another with: appliance token create --role agent")
			}
			if err := config.NeedRoot(); err != nil {
				return err
			}
			if role != "" {
				if err := c.SetRole(role); err != nil {
					return err
				}
			}
			if err := c.Detect(args[0]); err != nil {
				return err
			}
			if err := canStart(c, noStart); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), time.Minute)
			defer cancel()
			j, err := trust.Join(ctx, c, token, args[0])
			if err != nil {
				return err
			}
			if !noStart {
				if err := a.startService(cmd.Context()); err != nil {
					return err
				}
			}
			return a.show(j, func(p *ui.Printer) {
				p.Line("%s has joined as %s %s", j.Name, article(j.Role), j.Role)
				if j.Replaced != "" {
					p.Line("notice: it replaces the previous node of that name (%s)", j.Replaced)
				}
				if noStart {
					p.Line("start it with: appliance run")
				}
			})
		},
	}
	identity(cmd, &c)
	cmd.Flags().StringVar(&token, "token", "", "join token")
	cmd.Flags().StringVar(&role, "role", "", "master, agent or "+config.MasterAndAgent+" (default: the role of the token)")
	cmd.Flags().BoolVar(&noStart, "no-start", false, "do not start the service; to run the node: appliance run")
	return cmd
}

func article(role string) string {
	if strings.HasPrefix(role, "a") {
		return "an"
	}
	return "a"
}

func (a *app) runCmd() *cobra.Command {
	var data, logLevel string
	var once invocation
	cmd := &cobra.Command{
		Use:   "run [NAME [--env ENV] -- COMMAND [ARGUMENT...]]",
		Short: "Run a command once in a new instance of an app; without arguments, run the node (what the service does)",
		Long: `Run a command once, in a container of its own with the app's image, variables,
secrets, volumes and resources. It gets this terminal, or what is piped into it,
and its exit code is that of "appliance run". The container is removed afterwards.

A volume with a single writer is read-only for the command while the app has
instances. To run a command in one of these: appliance exec.

Without arguments it runs the node in the foreground, as the service does.`,
		Example: "  appliance run notejam --env test -- /notejam migrate\n  appliance run shop --env production -- sh",
		Args:    cobra.MinimumNArgs(0),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return a.runOnce(cmd.Context(), args, once)
			}
			if err := renewUnit(cmd.Context()); err != nil {
				fmt.Fprintln(a.errOut, "note: the unit of this service is of an earlier version:", err)
			}
			return a.node.Start(cmd.Context(), data, config.DefaultRun, a.version, logLevel)
		},
	}
	cmd.Flags().StringVar(&data, "data", config.DefaultData, "data directory")
	cmd.Flags().StringVar(&logLevel, "log", "info", "of the node: debug, info, warn or error")
	_ = cmd.Flags().MarkHidden("data")
	once.flags(cmd)
	return cmd
}

func (a *app) leaveCmd() *cobra.Command {
	var risk string
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Remove this machine from the cluster and delete its data",
		Long:  "Remove this machine from the cluster: its instances move to other nodes and finish\ntheir requests, the service stops, and its copies of images and volumes are\ndeleted. This requires --accept-risk=lose-local-data. Without systemd it\ncannot stop the service: do that when it says so, and repeat the command.\n\nIf the service runs and the cluster has other masters, it refuses if only this machine\nhas an image or the latest data of a volume, or if the others would have no majority,\nunless you write --accept-risk=lose-volumes instead.",
		Args:  noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.onlyHere(cmd); err != nil {
				return err
			}
			if risk != api.RiskLoseLocalData && risk != api.RiskLoseVolumes {
				return model.Errorf(model.CodeDenied, "leaving deletes this machine's data").
					Because("its local volumes are lost, and all volumes if it is the only master").Try("to confirm: appliance leave --accept-risk=lose-local-data")
			}
			if os.Geteuid() != 0 {
				return model.Errorf(model.CodeDenied, "only root can do that").Try("run the command with sudo")
			}
			if err := a.announceLeave(cmd.Context(), a.address, api.LeaveRequest{LoseVolumes: risk == api.RiskLoseVolumes}); err != nil {
				return err
			}
			if err := a.stopService(cmd.Context()); err != nil {
				return err
			}
			if err := a.node.Leave(config.DefaultData, config.DefaultRun); model.CodeOf(err) == model.CodeConflict && !hasSystemd() {
				return model.Errorf(model.CodePending, "the data of this machine is not deleted yet").Because("its node still runs, and there is no systemd to stop it").
					Try("stop it with your service manager, and repeat this command")
			} else if err != nil {
				return err
			}
			return a.leaveSchedule(cmd.Context())
		},
	}
	cmd.Flags().StringVar(&risk, "accept-risk", "", "lose-local-data or lose-volumes")
	return cmd
}

// announceLeave moves the instances of this node elsewhere, and reports to the cluster
// that it leaves. If the cluster cannot be reached, it detects the loss later. It returns
// an error if ctx has ended, the cluster needs this node's data, or the node runs and does not say whether it does.
func (a *app) announceLeave(ctx context.Context, server string, req api.LeaveRequest) error {
	var ran atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{ConnectDone: func(_, _ string, err error) {
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED) {
			ran.Store(true)
		}
	}})
	c, err := NewClient(server, "")
	if err == nil {
		moved := moveInstances(ctx, c, req)
		if ctx.Err() != nil {
			return model.Errorf(model.CodePending, "this machine is still part of the cluster").Because("the command was interrupted").
				Try("repeat it, or let the machine run instances again: appliance drain NODE --off")
		}
		if keepsNode(moved) { // a second request might pass, without a drain
			return moved
		}
		if err = c.Post(ctx, "/leave", req, &struct{}{}); err == nil && moved != nil {
			fmt.Fprintln(a.errOut, "note: the instances of this machine end before their successors start:", moved)
		} else if keepsNode(err) && model.CodeOf(err) == model.CodeDenied && moved == nil {
			fmt.Fprintln(a.errOut, "note: this machine is drained now; to let it run instances again: appliance drain NODE --off")
		}
	}
	if keepsNode(err) {
		return err
	}
	if errors.As(err, new(noAnswer)) && ran.Load() && !req.LoseVolumes {
		return model.Errorf(model.CodeUnavailable, "the data of this machine was not deleted").Because("its node has stopped or hung before it said whether the cluster needs it").
			Try("repeat this command when the node runs, since nothing is checked without it: appliance status; to leave anyway: appliance leave --accept-risk=%s", api.RiskLoseVolumes)
	}
	if err != nil {
		fmt.Fprintln(a.errOut, "note: the cluster could not be told; unless it was before, it will detect later that this node is gone:", err)
	}
	return nil
}

// keepsNode reports whether err is a refusal that keeps a machine from leaving; no other answer does.
func keepsNode(err error) bool {
	return err != nil && strings.Contains(err.Error(), api.RiskLoseVolumes)
}

// moveTime is how long instances that leave this node may wait for another place.
const moveTime = 30 * time.Second

// moveInstances drains this node, and returns when its instances have finished their
// requests. Those that no other node takes are not waited for.
func moveInstances(ctx context.Context, c *Client, req api.LeaveRequest) error {
	var self model.Node
	req.Drain = true
	if err := c.Post(ctx, "/leave", req, &self); err != nil {
		return err
	}
	var nodes []api.NodeView
	if err := c.Get(ctx, "/nodes", &nodes); err != nil {
		return err
	}
	if !slices.ContainsFunc(nodes, func(n api.NodeView) bool { return n.ID != self.ID && n.Status == model.NodeReady && !n.Leaving() }) {
		return nil
	}
	left, changed := -1, time.Now()
	for {
		var tasks []api.TaskView
		if err := c.Get(ctx, "/tasks?node="+url.QueryEscape(self.Name), &tasks); err != nil {
			return err
		}
		tasks = slices.DeleteFunc(tasks, func(t api.TaskView) bool { return !t.Live() })
		stopping := slices.ContainsFunc(tasks, func(t api.TaskView) bool { return t.Stop }) // for as long as the app's limit says
		if len(tasks) != left || stopping {
			left, changed = len(tasks), time.Now()
		}
		if left == 0 || time.Since(changed) > moveTime {
			return nil
		}
		if err := sleep.For(ctx, 500*time.Millisecond); err != nil {
			return err
		}
	}
}

func hasSystemd() bool {
	_, err := os.Stat("/run/systemd/system")
	return err == nil
}

// startService installs and starts the systemd unit, and waits until the node is
// ready.
func (a *app) startService(ctx context.Context) error {
	if !hasSystemd() {
		return model.Errorf(model.CodeUnavailable, "this machine has joined, but its node is not running").
			Because("there is no systemd here").Try("let your service manager run: appliance run")
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := durable.SyncFile(self); err != nil { // it may have been installed a moment ago
		return err
	}
	if err := writeUnit(unitFile, fmt.Appendf(nil, unit, self)); err != nil {
		return err
	}
	if err := systemctl(ctx, []string{"daemon-reload"}, []string{"enable", "--now", "appliance"}); err != nil {
		return err
	}
	return a.awaitNode(ctx)
}

// startTime is the timeout for the first start of a node, container runtime included.
const startTime = 60 * time.Second

func (a *app) awaitNode(ctx context.Context) error {
	c, err := NewClient("unix://"+filepath.Join(config.DefaultRun, "api.sock"), "")
	if err != nil {
		return err
	}
	if err := awaitLeader(ctx, c, startTime); err != nil {
		return model.Errorf(model.CodeUnavailable, "the node was started but does not answer").Because("%v", err).Try("see its log: journalctl -u appliance")
	}
	return nil
}

// awaitLeader waits up to limit until a node answers and follows a leader.
func awaitLeader(ctx context.Context, c *Client, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		var st struct{ Fresh bool }
		err := c.Get(ctx, "/status?stale", &st)
		if err == nil && st.Fresh {
			return nil
		}
		select {
		case <-ctx.Done():
			return cmp.Or(err, errors.New("it has no leader"))
		case <-time.After(200 * time.Millisecond):
		}
	}
}

func (a *app) stopService(ctx context.Context) error {
	if !hasSystemd() {
		return nil
	}
	err := systemctl(ctx, []string{"disable", "--now", "appliance"})
	if _, err := os.Stat(unitFile); os.IsNotExist(err) { // after --no-start, or an earlier attempt
		return nil // Leave refuses if the node runs nevertheless
	}
	if err != nil {
		return err
	}
	return os.Remove(unitFile)
}
