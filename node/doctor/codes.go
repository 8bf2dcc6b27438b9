package doctor

// The codes. A node learns of another node's findings by gossip, which carries
// only codes; titles says what it then shows.
const (
	DiskSpace   Code = 1
	DiskInodes  Code = 2
	DiskReserve Code = 3
	DiskWrites  Code = 4
	DiskHangs   Code = 5
	DiskRefuses Code = 6
	DiskFails   Code = 7

	ClockOffset Code = 10
	ClockStep   Code = 11

	OpenFiles     Code = 20
	OwnMemory     Code = 21
	MachineMemory Code = 22
	Overload      Code = 23

	LeafCert Code = 30
	CACert   Code = 31
	HostCert Code = 32

	Tolerance   Code = 40
	MastersAway Code = 41
	StaleState  Code = 42
	IDConflict  Code = 43

	OldSnapshot Code = 50
	DamagedFile Code = 51
	VolumeAway  Code = 52
	OneCopy     Code = 53
	OldBackup   Code = 54
	Unserved    Code = 55
	FewCopies   Code = 56
	VolumeFull  Code = 57
	LostImage   Code = 58
	LostKey     Code = 59

	OtherVersion Code = 60
	PartDown     Code = 61

	BrokenLink Code = 70
	SilentNode Code = 71
	NoAnswer   Code = 72

	Diverged Code = 80
)

var titles = map[Code]string{
	DiskSpace: "the disk is almost full", DiskInodes: "the disk has few inodes left", DiskReserve: "the reserve file is gone",
	DiskWrites: "the log's disk fails or is slow", ClockOffset: "the clock is wrong", ClockStep: "the clock jumped",
	OpenFiles: "few file descriptors are left", OwnMemory: "the node uses much memory", MachineMemory: "the machine is short of memory",
	Overload: "the machine is overloaded", DiskHangs: "the disk hangs", DiskRefuses: "the log's disk refuses writes", DiskFails: "the disk of volumes hangs or fails",
	LeafCert: "the node's certificate was not renewed", CACert: "the cluster's CA expires soon", HostCert: "an app's certificate is not renewed", Tolerance: "the cluster tolerates too few losses of masters",
	MastersAway: "the masters do not answer", StaleState: "the node has no contact with the masters", IDConflict: "two nodes use the same identity",
	OldSnapshot: "there is no recent snapshot", DamagedFile: "a file is damaged", VolumeAway: "a volume is not available", OneCopy: "a volume has one copy only", OldBackup: "there is no recent backup", OtherVersion: "nodes run different versions", PartDown: "a part of the node does not work",
	Unserved: "a master cannot serve a volume", FewCopies: "volumes lack a copy", VolumeFull: "a volume is full or almost full", LostImage: "images of apps are lost",
	LostKey:    "secrets cannot be decrypted",
	BrokenLink: "a link between nodes is broken", SilentNode: "a node does not answer", NoAnswer: "a node does not send its findings",
	Diverged: "a node's state differs from the others'",
}

// Title is a code in a few words.
func (c Code) Title() string {
	if t := titles[c]; t != "" {
		return t
	}
	return "a problem that this version does not know"
}

// Checks lists what is examined, for display.
var Checks = []string{"disk", "inodes", "log writes", "clock", "processors", "file descriptors", "memory", "certificates", "masters", "state",
	"snapshots", "files", "volumes", "images", "secrets", "backups", "versions", "parts", "links", "nodes", "state hashes"}
