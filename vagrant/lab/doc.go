// Package lab runs the machines of a cluster description on one Linux host.
//
// A machine is a process that is pid 1 of its own pid, mount, net, uts, ipc
// and cgroup namespaces: it has its own address on a common network, host
// name, /etc/hosts, /run, /tmp, data directory and control groups, and runs
// the real binary as its supervised service, as systemd would in a virtual
// machine. It sees the host's root copy-on-write and nothing of the other
// machines. Nothing in it knows that it is a lab.
//
// The machines are connected by a bridge in a network namespace of its own, the
// switch; a veth pair connects the host to it. On the host itself a lab creates
// only processes, one link, control groups, one directory, and a loop device for
// each lying disk. Down removes them, also after a crash.
//
// Faults are real: SIGKILL, the end of the whole pid namespace, frozen control
// groups, a port that goes down, frames dropped in the switch. Those of
// 'appliance chaos' are injected inside the machines by package fault and end
// at their deadline.
//
// A program that uses this package must call Applet first in main: the machines
// run the same executable.
package lab
