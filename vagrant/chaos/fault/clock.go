package fault

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// ClockFile holds the offset in nanoseconds that the test build adds to the time of day
// (make build-skewed). It is in the directory of the records.
const ClockFile = "clock"

func (m Machine) clock(active []Fault) error {
	path := filepath.Join(m.Dir, ClockFile)
	for _, a := range slices.Backward(active) {
		if a.Kind == Clock {
			if err := os.WriteFile(path+".new", []byte(strconv.FormatInt(int64(a.Offset), 10)), 0o600); err != nil {
				return err
			}
			return os.Rename(path+".new", path)
		}
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// SkewedMark is part of the test build's version.
const SkewedMark = "skewed"
