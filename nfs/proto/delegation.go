package proto

// Procedures of rpc.DelegationProgram. All begin with the delegation's id, which the client has chosen. Each
// result begins with a status of this package.
const (
	// ProcDelegate asks for the volume: client id, how. The result is the number of the last change that the
	// volume has from the delegation, its file system id, its size limit, the length of the table, and the sparse
	// files with the space that they use. If the volume has refused changes, the number of the last one follows.
	ProcDelegate = 1
	// ProcTable reads a part of the table: offset.
	ProcTable = 2
	// ProcChange sends changes: number of the first one, whether the reply has to wait until they are durable,
	// and the changes. The result is the free space, the size limit, and the inodes of which data could not
	// be written.
	ProcChange = 3
	// ProcRead reads data: inode, offset, length, number of the last change before.
	ProcRead = 4
	// ProcRecalled returns true when another client wants to use the volume, or false after some time or a change of
	// the quota; then the quota, unless the server is an older one.
	ProcRecalled = 5
	// ProcReturn ends the delegation.
	ProcReturn = 6
	// ProcExtent finds the first data in a range: inode, offset, end, number of the last change before. The result is its
	// position, that of the next hole, and the space that the file uses. Older servers answer ErrOpIllegal.
	ProcExtent = 7
)

// How a client asks for a delegation.
const (
	DelegateProbe  = 0 // only whether it would get one
	DelegateTake   = 1
	DelegateResume = 2 // after a restart of the server
)

// Limits of delegations.
const (
	MinDelegatedSpace = 512 << 20 // free bytes on the server's disk
	LowDelegatedSpace = 256 << 20 // then the client returns the volume, to hear of a full disk at once. It may have sent 64 MiB, which are stored twice
	MaxTablePart      = 512 << 10
	MaxSparse         = 4096
	MaxChanges        = 4096 // in one request
)

// MaxDelegatedFiles is how many files a delegated volume may have: the client keeps them in memory. Only tests change it.
var MaxDelegatedFiles uint64 = 200_000
