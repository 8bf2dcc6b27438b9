package mount

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"appliance/nfs/proto"
	"appliance/raft/needs"

	"golang.org/x/sys/unix"
)

// describeXattrs returns the attributes that users have set. It asks for each size first, as most programs do.
func describeXattrs(t *testing.T, path string) string {
	t.Helper()
	read := func(call func([]byte) (int, error)) string {
		n, err := call(nil)
		must(t, err)
		b := make([]byte, n)
		n, err = call(b)
		must(t, err)
		return string(b[:n])
	}
	var all []string
	for name := range strings.SplitSeq(read(func(b []byte) (int, error) { return unix.Llistxattr(path, b) }), "\x00") {
		if strings.HasPrefix(name, userPrefix) {
			all = append(all, fmt.Sprintf("%s=%q", name, read(func(b []byte) (int, error) { return unix.Lgetxattr(path, name, b) })))
		}
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestXattrsThatAreRefused(t *testing.T) {
	needs.Tool(t, "python3", "python3")
	aloneAndShared(t, func(t *testing.T, dir string) {
		f, value := dir+"/f", []byte("\x00\xff\x00")
		must(t, errors.Join(os.WriteFile(f, nil, 0o644), unix.Setxattr(f, "user.a", value, 0)))
		failure := func(_ int, err error) error { return err }
		for call, errs := range map[string][2]error{
			"get a missing one":    {failure(unix.Getxattr(f, "user.b", nil)), unix.ENODATA},
			"get without room":     {failure(unix.Getxattr(f, "user.a", make([]byte, 2))), unix.ERANGE},
			"list without room":    {failure(unix.Listxattr(f, make([]byte, 6))), unix.ERANGE},
			"no name":              {unix.Setxattr(f, "user.", nil, 0), unix.EINVAL},
			"create and replace":   {unix.Setxattr(f, "user.a", nil, unix.XATTR_CREATE|unix.XATTR_REPLACE), unix.EINVAL},
			"too much for a file":  {unix.Setxattr(f, "user.b", make([]byte, proto.MaxTarget-20), 0), unix.E2BIG},
			"the largest of Linux": {unix.Setxattr(f, "user.a", make([]byte, 64<<10), 0), unix.E2BIG},
			"another namespace":    {unix.Setxattr(f, "trusted.a", nil, 0), unix.EOPNOTSUPP},
		} {
			if errs[0] != errs[1] {
				t.Errorf("%s: %v, want %v", call, errs[0], errs[1])
			}
		}
		openToAll(t, dir)
		asUser := func(call string) error {
			return as(t, 1000, dir, `python3 -c "import os; os.`+call+`('$D/f', 'user.a')"`)
		}
		if get, remove := asUser("getxattr"), asUser("removexattr"); get != nil || remove == nil {
			t.Errorf("a user who may only read: get %v, remove %v", get, remove)
		}
		if got := describeXattrs(t, f); got != fmt.Sprintf("user.a=%q", value) {
			t.Errorf("afterwards it has %s", got)
		}
	})
}

func TestAsManyXattrsAsFit(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		n := 0
		for ; n < proto.MaxTarget && unix.Setxattr(dir, fmt.Sprintf("user.%04d", n), nil, 0) == nil; n++ {
		}
		if listed := len(strings.Fields(describeXattrs(t, dir))); n != proto.MaxTarget/12 || listed != n {
			t.Errorf("%d were set, and %d are listed", n, listed)
		}
	})
}
