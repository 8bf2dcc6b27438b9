package mount

import (
	"bytes"
	"os"
)

// maxLog limits the log of a mount process, in bytes. It is on a tmpfs, and the process may run for years.
const maxLog = 256 << 10

// shortLog writes to a file that is open for appending, and drops its older half when it is full. The file is not replaced,
// because it is the standard error of the process. Not safe for concurrent use.
type shortLog struct {
	file *os.File
	path string // of file, for reading
}

func (l shortLog) Write(line []byte) (int, error) {
	if info, err := l.file.Stat(); err == nil && info.Size()+int64(len(line)) > maxLog {
		old, _ := os.ReadFile(l.path) // without it, all is dropped
		_, newer, _ := bytes.Cut(old[max(0, len(old)-maxLog/2):], []byte("\n"))
		if l.file.Truncate(0) == nil {
			_, _ = l.file.Write(newer) // the next write has the same error
		}
	}
	return l.file.Write(line)
}
