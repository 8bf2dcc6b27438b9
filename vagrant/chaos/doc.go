// Package chaos injects faults into the machines of a lab and checks invariants
// of the cluster meanwhile and afterwards.
//
// A Spec describes a fault: its kind, its machines (by name or by a selector such
// as leader) and its duration. Control starts it; package fault ends it on the
// machines themselves. A fault that would leave the masters without a quorum is
// refused unless that risk is accepted. For this only voters count that the leader
// reports as alive.
//
// A Scenario is a list of timed steps. Run executes scenarios under load and checks:
//
//   - while faults are in force: every node's view of the cluster, the containers,
//     the holders of the virtual IP address and of a lease, the audit log, and the
//     linearizability of some keys;
//   - after the faults: the cluster recovers within a minute, every acknowledged
//     write can be read, and all nodes have the same state at the same index;
//   - for some faults: a leader with a slow, full or hung disk hands over within 5 s
//     and becomes a follower; 'appliance net' and 'appliance doctor' show one-way
//     links and wrong clocks; machines that are only overloaded keep their tasks and
//     answer; visitors notice no planned move of the virtual IP address, and one short
//     gap when its holder is lost.
//
// Every scenario also has three clients that write numbered records to volumes, each
// under a lock and with fsync, and read those of each other. Before it the volumes move
// to the leader or to the holder of the virtual IP address, if that is a target. All
// acknowledged records are read back: after each scenario, and those of the volume with a
// delegation at the end of the run. Then, after long scenarios, and after faults of the
// volumes' master, each copy is read. A client must see no I/O error and no restart,
// unless its own machine was harmed. Faults of a single master may stall it for 10 s. In
// volume-lost each fault lasts until other masters serve the volumes; from 20 losses on
// the median of the stalls is limited to 3 s. Each master that runs apps has one more
// client. While that master is the lost one, only its acknowledged writes count.
//
// On lying disks a machine without power loses what it has not synced. Other masters
// hide that; masters-lose-power and power-loss-of-everything can find a missing sync.
//
// A run without violations must also have been able to find some. It fails as
// inconclusive if there was too little traffic, if a fault had no effect (no frame
// dropped, no write delayed, no process killed), if a step was refused every time,
// or if an invariant was not checked once for each scenario. A check that cannot
// be completed is a violation.
//
// # What to know when a run fails
//
//   - Violations are printed when they are found, with the time. Compare them with
//     the machines' logs ('appliance lab logs'; --keep keeps the lab).
//   - On a host that cannot carry the full load, clients pause up to 0.1 s longer, except
//     in starved, vip-moves and vip-lost. The report says so.
//   - The seed determines the random choices of a run, but not its timing.
//   - Requests that fail while a fault is in force are counted, but are no
//     violations, except in vip-moves and vip-lost. Lost acknowledged writes are.
//   - Clients of a node's unix socket run on the host and reach the node also when
//     its machine is partitioned.
//   - Two machines that answer at the virtual IP address are a violation if they do
//     so for more than a second while no fault separates them (lb/DESIGN.md).
//
// # Growth of memory, goroutines and open files
//
// Runs of 15 minutes and more fail if memory grows by more than 5 %, or goroutines or
// open files by more than 5 % and 10. Processes are compared in two ways: with ones of
// similar age in the part of the run in which processes are killed, and with themselves
// in a part of at least 15 minutes in which none is. For the latter
// the last third of a run of an hour has only calm scenarios. Tables with a history
// are filled to their limit before each part.
//
// Sizes are measured after each scenario (not in the short set, which is too
// short to be judged by them), without faults and under load, after two
// garbage collections (pools keep their content over one; a list of the whole audit
// log leaves 33 MiB in them). The first 5 minutes, or the first tenth if that is
// longer, are ignored; the medians of the first and the last third of the rest are
// compared.
//
// At similar age only memory counts that the process has allocated (RssAnon and
// RssShmem), because the kernel loads and evicts pages of files (RssFile) as it likes.
// A process is compared with itself by all its resident memory (VmRSS).
package chaos
