package doctor

import (
	"time"

	"appliance/raft/model"
)

// Sample is what a node knows about itself and the cluster at one moment. Zero
// parts are unknown and not examined.
type Sample struct {
	Now    time.Time
	Node   string // name
	Master bool

	VolumeDisk      Disk   // may be another one than Disk
	VolumeDiskFault string // why it cannot be written, unless it is full

	Disk    Disk
	Log     Log
	Clock   Clock
	Load    Load
	Files   Files
	Memory  Memory
	Certs   Certs
	Masters []Member
	Leader  string // name; empty: none is known
	// Contact is when a non-voter last heard from a master; zero on masters.
	Contact   time.Time
	Stale     bool // the local state may be outdated
	Conflict  string
	Snapshot  Snapshot
	Damaged   []Damage
	Volumes   []Volume
	LostLocal []string // local volumes whose node was removed
	Unserved  []VolumeFault
	Quotas    []Quota  // of the volumes whose primary this node is
	NoImage   []string // apps whose image no master has; only the leader tells
	NoKey     []string // secrets whose key no master that answers has; only the leader tells
	Backup    Backup
	Version   string
	Nodes     []Member // without those that have left
	Parts     []Part   // only those that do not work
	Links     []Link   // only broken ones
}

// Backup is the last complete backup of the cluster.
type Backup struct {
	At     time.Time     // zero: there is none
	Since  time.Time     // when the oldest volume was made; zero: there is no volume
	Every  time.Duration // the longest time between scheduled ones; 0: there is no schedule
	Failed string        // why the last attempt has failed

	Scheduled model.Backups // those in the repository of the schedule; zero if that is not known
}

// Volume is a shared volume of the cluster.
type Volume struct {
	Name     string
	Complete []string // masters with a complete copy
	Alive    int      // how many of them answer
	Possible int      // how many masters that answer could have one
	Wanted   int      // how many masters shall have one
	Dir      string   // of each copy, in the data directory
	Behind   []string // masters that answer and shall have a copy, but have no complete one
	Orphaned bool     // its primary is down or was removed
}

// VolumeFault is a volume that this master should serve, but cannot.
type VolumeFault struct{ Name, Why, Fix string }

// Damage is a file whose content has changed on disk.
type Damage struct{ File, Why, Fix string }

// Disk is the file system of the data directory. Sizes are in bytes.
type Disk struct {
	Dir                    string
	Size, Free             uint64
	Inodes, InodesFree     uint64 // 0 inodes: the file system does not count them
	Reserve, ReserveWanted uint64
	ReserveErr             string
}

// Log is a master's log on disk.
type Log struct {
	// Slow is the duration of the slowest recent durable write, or of the one
	// in progress if that is longer.
	Slow    time.Duration
	Failure string
	Unfit   []string // why this node should not lead
}

// Clock compares this machine's clock with the others.
type Clock struct {
	Known        bool
	Ahead, Slack time.Duration // Ahead is the offset from the median of the others, Slack its possible error
	Step         time.Duration // the last jump of the wall clock
	SteppedAt    time.Time
}

// Load is how overloaded the machine is. CPU and IO are the shares of the last
// seconds, 0 to 1, in which some process had to wait for a processor or the
// disk. Late is the largest delay of the node's own timers, and so of its
// answers.
type Load struct {
	CPU, IO float64
	Late    time.Duration
	HungAt  time.Time // when the disk was last seen to hang; IO does not show that for all file systems
}

// Files are file descriptors of the process.
type Files struct{ Open, Limit uint64 }

// Memory is in bytes. Limit is that of the control group, 0 if there is none.
type Memory struct{ RSS, Limit, Total, Available uint64 }

// Certs are the validity periods of the node's certificate and the CA.
type Certs struct{ LeafFrom, LeafTo, CATo time.Time }

// Member is a node as this one sees it.
type Member struct {
	Name    string
	Version string
	Alive   bool
	Since   time.Time // since when Alive has its value; zero if the node was never seen
	Down    bool      // the cluster has declared it down
	Hung    bool      // its last report was that its disk hangs
}

// Snapshot is the newest saved state of the cluster on this master's disk.
type Snapshot struct {
	Wanted  bool // this node keeps snapshots, and there are changes that none holds
	At      time.Time
	Started time.Time // when the node started: a new one has had no time yet
	Every   time.Duration
}

// Part is a part of the node that does not work.
type Part struct{ Name, Why, Fix string }

// Link is a broken link between two nodes that both run.
type Link struct {
	From, To string // names
	What     string
	Masters  bool // between two masters
	Beats    bool // only heartbeat datagrams are missing: the node may just have started
	Since    time.Time
}
