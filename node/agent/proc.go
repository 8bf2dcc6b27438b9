package agent

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Indexes into the result of procStat, see proc_pid_stat(5).
const statParent, statSession, statStart = 1, 3, 19

// procStat returns the fields after the name of a process's program; nil if there is no such process.
func procStat(pid int) []string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])); len(fields) > statStart {
		return fields
	}
	return nil
}

// birth returns the boot and the start time of a process, which tell it from others with its pid; "" if there is none.
func birth(pid int) string {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if stat := procStat(pid); stat != nil {
		return fmt.Sprintf("%s/%s", bytes.TrimSpace(boot), stat[statStart])
	}
	return ""
}

// offspring returns the children of some processes and the members of their sessions, and theirs in turn. It may miss one
// that starts meanwhile.
func offspring(roots ...int) []int {
	below := map[string][]int{}
	all, _ := os.ReadDir("/proc")
	for _, entry := range all {
		if pid, err := strconv.Atoi(entry.Name()); err != nil {
			continue
		} else if stat := procStat(pid); stat != nil {
			below[stat[statParent]] = append(below[stat[statParent]], pid)
			below[stat[statSession]] = append(below[stat[statSession]], pid)
		}
	}
	found := slices.Clone(roots)
	for i := 0; i < len(found); i++ {
		for _, pid := range below[strconv.Itoa(found[i])] {
			if !slices.Contains(found, pid) {
				found = append(found, pid)
			}
		}
	}
	return found[len(roots):]
}

// terminate sends one SIGTERM to the group of each process, in this order. Unlike a signal to each member, that reaches
// a script before it goes on after its interrupted command.
func terminate(pids []int) {
	var groups []int
	for _, pid := range pids {
		if group, err := syscall.Getpgid(pid); err == nil && group > 1 && !slices.Contains(groups, group) {
			groups = append(groups, group)
		}
	}
	for _, group := range groups {
		_ = syscall.Kill(-group, syscall.SIGTERM) // it may have ended
	}
}

// killFamilies kills processes and their offspring, also those that start meanwhile. A child in a session of its own is found
// only by its parent. So all are stopped first, and reaper, which gets the orphans if it is among them, is killed last: only
// SIGKILL ends a fork that is under way.
func killFamilies(pids []int, reaper int) {
	signalAll := func(sig syscall.Signal, except int) {
		for more := pids; len(more) > 0; pids = append(pids, more...) {
			for _, pid := range more {
				if pid != except {
					_ = syscall.Kill(pid, sig) // it may have ended
				}
			}
			more = offspring(pids...)
		}
	}
	signalAll(syscall.SIGSTOP, 0)
	signalAll(syscall.SIGKILL, reaper)
	signalAll(syscall.SIGKILL, 0)
}

func kill(pids []int) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
	}
}
