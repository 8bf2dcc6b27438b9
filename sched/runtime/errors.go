package runtime

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"syscall"
)

// Sentinels to test with errors.Is. Drivers return them inside an *Error that
// says what to do.
var (
	// ErrNotFound: no container has that ID.
	ErrNotFound = errors.New("container not found")
	// ErrImageNotFound: the image is not on the node, nor (for Pull) in the
	// registry.
	ErrImageNotFound = errors.New("image not found")
	// ErrPortInUse: a host port is in use; nothing was started.
	ErrPortInUse = errors.New("port in use")
	// ErrNoSpace: a disk is full; nothing was changed.
	ErrNoSpace = errors.New("no space left")
	// ErrConflict: the ID exists with another spec.
	ErrConflict = errors.New("container exists with another spec")
	// ErrNotRunning: the call needs a running container.
	ErrNotRunning = errors.New("container not running")
	// ErrInvalid: the spec or reference cannot be run by any engine.
	ErrInvalid = errors.New("invalid container spec")
	// ErrCommand: the image has no such command, or it is not executable.
	ErrCommand = errors.New("command cannot be run")
	// ErrMountPoint: nothing of that kind can be mounted at the path of a mount.
	ErrMountPoint = errors.New("mount point cannot be used")
	// ErrUnavailable: the engine or registry does not answer; retry later.
	ErrUnavailable = errors.New("runtime unavailable")
	// ErrUnsupported: this engine cannot do that here.
	ErrUnsupported = errors.New("not supported by this runtime")
)

// Error is a failure for users: what happened, why, and what to do.
type Error struct {
	Kind error  // one of the sentinels, or nil
	What string // "start container web-1"
	Why  error  // the engine's message
	Do   string // one sentence; may be empty
}

func (e *Error) Error() string {
	s := e.What
	if e.Kind != nil {
		s += ": " + e.Kind.Error()
	}
	if e.Why != nil {
		s += ": " + e.Why.Error()
	}
	if e.Do != "" {
		s += "; " + e.Do
	}
	return s
}

// Unwrap makes errors.Is see both the kind and the cause.
func (e *Error) Unwrap() []error {
	var errs []error
	if e.Kind != nil {
		errs = append(errs, e.Kind)
	}
	if e.Why != nil {
		errs = append(errs, e.Why)
	}
	return errs
}

var advice = map[error]string{
	ErrImageNotFound: "check the name and tag, or push the image first",
	ErrPortInUse:     "stop the program that listens on it, or choose another host port",
	ErrNoSpace:       "free disk space on the node (appliance doctor shows where) and retry",
	ErrCommand:       "check the image's entrypoint and the app's cmd or args",
	ErrUnavailable:   "check that the engine runs on this node (appliance doctor)",
}

// failedMount matches the error of runc for a mount, from its path on.
var failedMount = regexp.MustCompile(`to rootfs at "(.*?)".*`)

// mountFaults are the causes that another attempt would meet again. The first match counts.
var mountFaults = []struct{ pattern, why, do string }{
	{"read-only file system", "it is missing in a read-only volume", "create that file or directory in the volume, or choose a path outside of it"},
	{"not a directory|move_mount .*: invalid argument", "a file and a directory would have the same path", "mount a file on a file, a volume or tmpfs on a directory, and nothing below a file; or choose a new path"},
	{`at "/proc/`, "it is in /proc", "choose another path"},
	{"file name too long", "its name is too long", "choose a shorter one"},
	{"too many levels of symbolic links", "its symbolic links form a loop", "choose another path"},
}

// MountPointError returns an ErrMountPoint if the error of runc for the start of a container means that, and else nil.
func MountPointError(err error, id string) error {
	m := failedMount.FindStringSubmatch(err.Error())
	for _, f := range mountFaults {
		if m != nil && regexp.MustCompile(f.pattern).MatchString(m[0]) {
			return &Error{Kind: ErrMountPoint, What: "start container " + id, Why: fmt.Errorf("%s: %s", f.why, m[1]), Do: f.do}
		}
	}
	return nil
}

// Fail builds an Error with the standard advice for its kind.
func Fail(kind error, why error, format string, args ...any) error {
	if errors.Is(why, syscall.ENOSPC) {
		kind = ErrNoSpace
	}
	if kind == ErrCommand && why != nil { // messages of runc begin with several causes that say nothing
		if _, cause, ok := strings.Cut(why.Error(), "exec: "); ok {
			why = errors.New(cause)
		}
	}
	return &Error{Kind: kind, What: fmt.Sprintf(format, args...), Why: why, Do: advice[kind]}
}
