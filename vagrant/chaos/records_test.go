package chaos

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/vagrant"
	"appliance/vagrant/chaos/fault"
	"appliance/vagrant/chaos/writer"
)

// writerIn returns a new writer app for the volumes below root.
func writerIn(t *testing.T, root string) *node {
	t.Helper()
	server := httptest.NewServer(writer.New(root))
	t.Cleanup(server.Close)
	to, err := url.Parse(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	return &node{"fake", &http.Client{Transport: redirected{to}}}
}

// directory returns a volume with two writers that is the directory data below root.
func directory(t *testing.T) (v *volume, root string) {
	t.Helper()
	root = t.TempDir()
	if err := os.Mkdir(filepath.Join(root, "data"), 0o755); err != nil {
		t.Fatal(err)
	}
	v = &volume{name: "data", results: newResults(t.Logf)}
	v.writers = []*volumeWriter{{app: writerIn(t, root), volume: v}, {app: writerIn(t, root), volume: v}}
	return v, root
}

// copiesIn reads the volumes below root as if they had two copies, of which one has some damage.
func copiesIn(root string, damage func([]byte) []byte) reader {
	return func(_ context.Context, volume, file string) (map[string][]byte, error) {
		data, err := os.ReadFile(filepath.Join(root, volume, file))
		return map[string][]byte{"mm1": data, "mm2": damage(slices.Clone(data))}, err
	}
}

func writeRecords(t *testing.T, v *volume, n int) {
	t.Helper()
	for i := range n {
		if err := v.writers[i%len(v.writers)].write(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLostRecordsAreFound(t *testing.T) {
	const writes = 20
	for name, tt := range map[string]struct {
		damage func(data []byte) []byte
		lost   int
	}{
		"a correct volume":   {func(d []byte) []byte { return d }, 0},
		"the last byte lost": {func(d []byte) []byte { return d[:len(d)-1] }, 1},
		"the file lost":      {func([]byte) []byte { return nil }, writes},
		"a bit flipped":      {func(d []byte) []byte { d[7*recordSize+300] ^= 1; return d }, 1},
		"a hole":             {func(d []byte) []byte { clear(d[4096:8192]); return d }, 9},
		"a record twice":     {func(d []byte) []byte { copy(d, d[recordSize:2*recordSize]); return d }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			v, root := directory(t)
			writeRecords(t, v, writes)
			if err := v.check(t.Context(), copiesIn(root, tt.damage)); err != nil {
				t.Fatal(err)
			}
			r := &run{results: v.results, report: &Report{}, load: &load{kv: newDurable(nil, v.results)}}
			if r.finish(); r.report.VolumeLost != tt.lost || r.report.VolumeWrites != writes || r.report.Acknowledged != 0 {
				t.Errorf("want %d of %d lost: %s", tt.lost, writes, r.report.Text())
			}
			if left, _ := os.ReadDir(filepath.Join(root, "data")); len(left) > 0 {
				t.Errorf("%d files are left", len(left))
			}
		})
	}
}

func TestRecordsAreKeptUntilTheyCanBeRead(t *testing.T) {
	v, root := directory(t)
	fail := func(context.Context, string, string) (map[string][]byte, error) { return nil, errors.New("no master") }
	v.records = maxRecords - 4
	for range 2 {
		if writeRecords(t, v, 2); v.check(t.Context(), fail) == nil || v.results.checks(volumeRule)+v.results.violations() != 0 {
			t.Fatal("records that cannot be read count as lost or as checked")
		}
	}
	if err := v.writers[0].write(t.Context()); err != errSkip {
		t.Errorf("more than %d records: %v", maxRecords, err)
	}
	if err := v.check(t.Context(), copiesIn(root, slices.Clone)); err != nil || v.results.checks(volumeRule) != 4 || v.results.violations() != 0 {
		t.Errorf("%d are checked: %v", v.results.checks(volumeRule), err)
	}
	writeRecords(t, v, 1)
}

func TestStaleReadsAreFound(t *testing.T) {
	v, root := directory(t)
	writeRecords(t, v, 10)
	if v.results.checks(freshRule) < 8 || v.results.violations() != 0 {
		t.Fatalf("%d reads, %d violations", v.results.checks(freshRule), v.results.violations())
	}
	if err := os.Truncate(filepath.Join(root, "data", v.current.name), 0); err != nil {
		t.Fatal(err)
	}
	if writeRecords(t, v, 1); v.results.rule(freshRule).Violations != 1 {
		t.Errorf("%+v", v.results.rule(freshRule))
	}
}

func TestErrorsAndRestartsOfWritersAreFound(t *testing.T) {
	broken := func(t *testing.T, w *volumeWriter, root string) {
		if err := os.Symlink("/dev/full", filepath.Join(root, "data", w.volume.current.name+"x")); err != nil {
			t.Fatal(err)
		}
		w.volume.closeFile()
		w.volume.current = &recordFile{name: w.volume.closed[0].name + "x"}
	}
	restarted := func(t *testing.T, w *volumeWriter, root string) { w.app = writerIn(t, root) }
	for name, tt := range map[string]struct {
		harm   harm
		change func(t *testing.T, w *volumeWriter, root string)
		want   string
	}{
		"nothing":                {harm{}, func(*testing.T, *volumeWriter, string) {}, ""},
		"an error":               {harm{}, broken, "no space left"},
		"a restart":              {harm{absent: []string{"mm1"}, master: true}, restarted, "restarted"},
		"a restart of its agent": {harm{ended: []string{"fake"}}, restarted, ""},
	} {
		t.Run(name, func(t *testing.T) {
			v, root := directory(t)
			writeRecords(t, v, 2)
			tt.change(t, v.writers[0], root)
			_ = v.writers[0].write(t.Context()) // its error is what the rule finds
			l := &load{writers: v.writers, results: v.results}
			l.checkNoticed(name, tt.harm)
			l.checkNoticed(name, tt.harm) // each is reported once
			got := v.results.rule(unnoticedRule).Examples
			if len(got) != min(len(tt.want), 1) || !strings.Contains(strings.Join(got, ""), tt.want) {
				t.Errorf("%q, want %q", got, tt.want)
			}
		})
	}
}

func TestOnlyAppsOfHarmedMachinesAreExcused(t *testing.T) {
	cluster, err := vagrant.LoadFile("")
	if err != nil {
		t.Fatal(err)
	}
	for steps, want := range map[string]string{
		"kill mm1 mm2 mm3":                    "mm1 mm2 mm3",
		"wipe ms2, wipe mm1":                  "mm1 ms2",
		"poweroff ms1":                        "ms1",
		"partition ms1":                       "",
		"pause ms1, pause mm2":                "mm2 ms1",
		"restart mm1, restart ms1":            "mm1",
		"unplug mm3":                          "mm3",
		"busy mm1 ms1":                        "",
		"partition mm1 ms1 / mm2 mm3 ms2":     "mm1 ms1",
		"partition mm1 / mm2 / mm3":           "mm1 mm2 mm3",
		"partition mm1 / ms1":                 "",
		"oneway mm2 mm3 ms1 ms2 / mm1":        "mm1",
		"partition mm1 / mm2, partition ms1 ": "",
	} {
		var h harm
		for step := range strings.SplitSeq(steps, ", ") {
			kind, on, _ := strings.Cut(step, " ")
			h.add(cluster, Spec{Kind: kind}, groups(on))
		}
		var got []string
		for _, m := range cluster.Machines {
			if h.excuses(m.Name) {
				got = append(got, m.Name)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %v, want %s", steps, got, want)
		}
	}
}

func TestStallsAndMissingLossesOfScenariosAreFound(t *testing.T) {
	stalled := ScenarioReport{Faults: 1, Clients: []ClientStats{{Client: volumeClient, LongestGap: worstStall + 1}}}
	for _, tt := range []struct {
		scenario   string
		report     ScenarioReport
		violations int
	}{
		{"volume-lost", stalled, 1},
		{"hung-disk-leader", stalled, 1},
		{"leader-kill-every-10s", stalled, 1},
		{"all-masters-down", stalled, 0},
		{"volume-lost", ScenarioReport{Faults: 99, Refused: 1}, 1},
		{"storm", ScenarioReport{Faults: 9, Refused: 1}, 0},
	} {
		sc, _ := Find(tt.scenario)
		results := newResults(t.Logf)
		if checkVolumeClients(results, sc, tt.report); results.violations() != tt.violations {
			t.Errorf("%s, %+v: %d violations", sc.Name, tt.report, results.violations())
		}
	}
}

func TestStallsAreMeasured(t *testing.T) {
	const pause = 100 * time.Millisecond
	v, _ := directory(t)
	all := writers(v.writers)
	writeRecords(t, v, 2)
	all.swapStall()
	began := time.Now()
	time.Sleep(pause)
	if got := all.swapStall(); got < pause || v.writers[0].wrote(began) {
		t.Errorf("a stall that lasts: %s", got)
	}
	writeRecords(t, v, 4)
	if got := all.swapStall(); got < pause || got > time.Hour || !v.writers[0].wrote(began) {
		t.Errorf("a stall that is over: %s", got)
	}
}

func TestLongStallsAreFound(t *testing.T) {
	losses := func(n int, stall time.Duration) []Loss { return slices.Repeat([]Loss{{fault.Kill, stall}}, n) }
	for name, tt := range map[string]struct {
		losses     []Loss
		violations int
	}{
		"at the limits":       {append(losses(49, worstStall), losses(51, medianStall)...), 0},
		"the median too long": {append(losses(51, medianStall+1), losses(49, s)...), 1},
		"one too long":        {append(losses(3, s), losses(1, worstStall+1)...), 1},
		"too few for median":  {losses(4, 5*s), 0},
	} {
		t.Run(name, func(t *testing.T) {
			results := newResults(t.Logf)
			r := &run{results: results, report: &Report{Losses: tt.losses}, load: &load{kv: newDurable(nil, results)}}
			if r.finish(); r.report.Violations != tt.violations {
				t.Error(r.report.Text())
			}
		})
	}
}

func TestOnlyTasksOfMastersMayBeReplaced(t *testing.T) {
	cluster, err := vagrant.LoadFile("../testdata/masters-with-apps.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for after, want := range map[string]bool{"mm1/a ms1/b": true, "ms1/b ms2/c": true, "mm1/a ms1/c": false, "ms1/b": false, "mm1/a ms1/b ms2/c": false} {
		if onlyLostWithMasters(cluster, []string{"mm1/a", "ms1/b"}, strings.Fields(after)) != want {
			t.Errorf("%s: not %v", after, want)
		}
	}
}

func TestMissingCopiesAreFound(t *testing.T) {
	two := []api.VolumeView{{Volume: &model.Volume{Local: true}}, {Volume: &model.Volume{InSync: []string{"a", "b"}}}}
	if copied(two, 2) != nil || copied(two, 3) == nil {
		t.Error("two copies are enough for two masters only")
	}
}

// 'make chaos-volumes' relies on this.
func TestAHundredLosses(t *testing.T) {
	sc, _ := Find("volume-lost")
	count := map[string]int{}
	for _, e := range sc.events(400 * s) {
		count[e.step.Do]++
	}
	for _, kind := range []string{fault.Kill, fault.Pause, Partition, unplug, PowerOff} {
		if count[kind] != 20 {
			t.Errorf("%d times %s", count[kind], kind)
		}
	}
	if !slices.Contains(Short(), sc.Name) {
		t.Error("the short set loses no master of a volume")
	}
}
