// Package pressure measures how overloaded this machine is: by the kernel's
// pressure stall information (PSI, Documentation/accounting/psi.rst), and by
// the delay of this process' timers. Nodes that evaluate others by the time of
// their answers need both, because to an overloaded node all others seem slow.
package pressure

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"appliance/raft/sleep"
)

// Pressure is the share of the last ten seconds, 0 to 1, in which at least one
// process had to wait.
type Pressure struct {
	CPU float64 `json:"cpu"`
	IO  float64 `json:"io"`
}

// roots are the files with a machine's pressure. A container that acts as a
// machine has its own control group (v2, or v2 beside v1), which comes first;
// /proc has the figures of the whole kernel.
var roots = []string{"/sys/fs/cgroup/%s.pressure", "/sys/fs/cgroup/unified/%s.pressure", "/proc/pressure/%s"}

// Read returns the pressure of this machine. Kernels without PSI (psi=0) give
// an error.
func Read() (p Pressure, err error) {
	var cpu, io error
	p.CPU, cpu = read("cpu")
	p.IO, io = read("io")
	return p, errors.Join(cpu, io)
}

func read(resource string) (share float64, err error) {
	for _, root := range roots {
		var text []byte
		if text, err = os.ReadFile(fmt.Sprintf(root, resource)); err == nil {
			return parse(text)
		}
	}
	return 0, fmt.Errorf("cannot read the pressure of %s: %w", resource, err)
}

// parse reads the share in a first line like "some avg10=12.50 avg60=...".
func parse(text []byte) (share float64, err error) {
	line, _, _ := bytes.Cut(text, []byte("\n"))
	if _, err := fmt.Sscanf(string(line), "some avg10=%f", &share); err != nil {
		return 0, fmt.Errorf("pressure %q: %w", line, err)
	}
	return share / 100, nil
}

// ProcessorTime returns how long all processors together have worked and have been idle since the kernel's start, in
// steps of 10 ms (proc_stat(5)). What a hypervisor has taken is in neither. Both are 0 if they cannot be read.
func ProcessorTime() (busy, idle time.Duration) {
	const tick = 10 * time.Millisecond
	text, _ := os.ReadFile("/proc/stat")
	var user, nice, system, unused, iowait, irq, softirq time.Duration
	if _, err := fmt.Sscanf(string(text), "cpu %d %d %d %d %d %d %d", &user, &nice, &system, &unused, &iowait, &irq, &softirq); err != nil {
		return 0, 0
	}
	return (user + nice + system + irq + softirq) * tick, (unused + iowait) * tick
}

const (
	// beat is the interval of the measurements. It is long, since an idle node
	// should wake up rarely; on an overloaded one most beats are late anyway. A
	// late beat counts for slots seconds.
	beat  = 250 * time.Millisecond
	slots = 10
)

// Lag measures the delay of this process' timers. The zero value is ready; safe
// for concurrent use.
type Lag struct {
	mu    sync.Mutex
	worst [slots]time.Duration // the longest delay in each of the last seconds
	at    [slots]int64         // the second of each slot (Unix time)
	due   time.Time            // when the next beat is due, zero if none is
}

// Run measures until done is closed.
func (l *Lag) Run(done <-chan struct{}) {
	for {
		wait := sleep.Next(beat)
		l.expect(time.Now().Add(wait))
		select {
		case <-done:
			return
		case <-time.After(wait):
			l.arrive(time.Now())
		}
	}
}

func (l *Lag) expect(due time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.due = due
}

func (l *Lag) arrive(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	second := now.Unix()
	i := second % slots
	if l.at[i] != second {
		l.at[i], l.worst[i] = second, 0
	}
	l.worst[i] = max(l.worst[i], now.Sub(l.due))
	l.due = time.Time{}
}

// Worst returns the longest delay in the last ten seconds, including that of a
// beat that is overdue now.
func (l *Lag) Worst() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, worst := time.Now(), time.Duration(0)
	if !l.due.IsZero() {
		worst = max(0, now.Sub(l.due))
	}
	for i, late := range l.worst {
		if now.Unix()-l.at[i] < slots {
			worst = max(worst, late)
		}
	}
	return worst
}
