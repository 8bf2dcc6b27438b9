package mount

import (
	"fmt"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Export is a directory of an NFS server that is not part of the cluster.
type Export struct {
	Host, Path string     // as the server's administrator names them
	Server     netip.Addr // of Host
	Client     netip.Addr // this host, as the server sees it
	ClientID   string     // see Spec
}

// ErrNoClient: this host's kernel cannot mount other NFS servers.
var ErrNoClient = errNoKernelClient

// versions of NFS in the order in which they are tried.
var versions = []string{"4.2", "4.1", "4.0"}

// Mount mounts the export with the kernel's client, unless something is mounted at target. It may wait for the server
// for minutes.
func (e Export) Mount(target string) error {
	switch {
	case mounted(target):
		return nil
	case !haveNFS():
		return ErrNoClient
	}
	if err := setIdentifier(e.ClientID); err != nil { // cloned machines would take over each other's locks
		return err
	}
	if err := os.MkdirAll(target, 0o755); err != nil {
		return err
	}
	var err error
	for _, version := range versions {
		if err = unix.Mount(e.source(), target, "nfs4", unix.MS_NOSUID|unix.MS_NODEV, e.options(version)); err != unix.EPROTONOSUPPORT {
			break
		}
	}
	return err
}

func (e Export) source() string {
	if strings.Contains(e.Host, ":") {
		return "[" + e.Host + "]:" + e.Path
	}
	return e.Host + ":" + e.Path
}

// options has no text from outside: host and path are another argument of mount(2).
func (e Export) options(version string) string {
	proto := "tcp"
	if e.Server.Is6() {
		proto = "tcp6"
	}
	return fmt.Sprintf("vers=%s,proto=%s,addr=%s,clientaddr=%s,sec=sys,hard,timeo=600,retrans=2", version, proto, e.Server, e.Client)
}

// ExportServer returns the address of the server of an Export that is mounted at target, without access to it, which could
// wait. The kernel keeps that address, whatever becomes of the server's name.
func ExportServer(target string) (addr string, mounted bool) {
	m := mountAt(target)
	if m == nil {
		return "", false
	}
	for option := range strings.SplitSeq(m.VFSOptions, ",") {
		if addr, ok := strings.CutPrefix(option, "addr="); ok {
			return addr, true
		}
	}
	return "", true
}

// UnmountExport removes a mount of an Export, without waiting for its server. It is no error if there is none.
func UnmountExport(target string) error {
	if mounted(target) {
		if err := unix.Unmount(target, unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", target, err)
		}
	}
	return gone(os.Remove(target))
}
