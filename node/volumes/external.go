package volumes

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"appliance/nfs/mount"
	"appliance/raft/model"
	"appliance/raft/state"
)

const (
	nfsPort = "2049"
	// pingTime limits the connection to another NFS server, with the search for its name.
	pingTime = 3 * time.Second
	// exportTime limits how long a task waits for a mount. The kernel may go on.
	exportTime = 30 * time.Second
)

// exports is the directory of mounts of other NFS servers.
func (v *Service) exports() string { return v.Node.Dir("exports") }

// export returns where a source is mounted.
func (v *Service) export(source string) string {
	sum := sha256.Sum256([]byte(source))
	return filepath.Join(v.exports(), hex.EncodeToString(sum[:8]))
}

// MountNFS implements agent.Volumes.
func (v *Service) MountNFS(ctx context.Context, source string) (string, error) {
	target := v.export(source)
	e, err := v.reach(ctx, source) // also if it is mounted: the container's start would hang
	if err != nil {
		return "", err
	}
	v.unmounting.Lock() // see sweepExports
	_, known := mount.ExportServer(target)
	v.unmounting.Unlock()
	if known {
		return target, nil
	}
	done := v.mounting.DoChan(target, func() (any, error) { return nil, e.Mount(target) }) // the kernel may wait for the server for minutes
	select {
	case r := <-done:
		err = r.Err
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(exportTime):
		err = fmt.Errorf("the server has not answered for %s", exportTime)
	}
	if errors.Is(err, mount.ErrNoClient) {
		return "", model.Errorf(model.CodeConflict, "%s cannot be mounted", source).Because("the kernel of %s has no NFS client", v.Node.Name).
			Try("install a kernel with the module nfsv4 there, or keep the app on nodes that have it, by a constraint")
	}
	if err != nil {
		return "", model.Errorf(model.CodeUnavailable, "%s cannot be mounted", source).Because("%v", err).
			Try("check on the server that it exports this directory to %s by NFSv4", e.Client)
	}
	return target, nil
}

// Ping implements agent.Volumes.
func (v *Service) Ping(ctx context.Context, source string) error {
	_, err := v.reach(ctx, source)
	return err
}

// reach connects to the server of a source, to learn the addresses. If it is mounted, that is the server of the mount.
func (v *Service) reach(ctx context.Context, source string) (e mount.Export, err error) {
	ctx, cancel := context.WithTimeout(ctx, pingTime)
	defer cancel()
	e.Host, e.Path, _ = model.ParseExport(source) // checked when the app was deployed
	e.ClientID = v.Node.ID
	host, fix := e.Host, "check that it runs, and that this node can reach its port "+nfsPort
	if addr, _ := mount.ExportServer(v.export(source)); addr != "" && addr != host {
		host, fix = addr, fix+" at "+addr+"; if it has another address now, reboot this node"
	}
	c, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(host, nfsPort))
	if op := new(net.OpError); errors.As(err, &op) {
		err = op.Err
	}
	if err != nil {
		return e, model.Errorf(model.CodeUnavailable, "waiting for the NFS server of %s", source).Because("%v", err).Try("%s", fix)
	}
	defer c.Close()
	for at, addr := range map[*netip.Addr]net.Addr{&e.Server: c.RemoteAddr(), &e.Client: c.LocalAddr()} {
		*at = addr.(*net.TCPAddr).AddrPort().Addr().Unmap()
	}
	return e, nil
}

// sweepExports unmounts those that no task of this node uses, by the newest state.
func (v *Service) sweepExports(ctx context.Context) {
	targets, _ := os.ReadDir(v.exports()) // an error means that nothing was ever mounted
	if len(targets) == 0 || !v.sync(ctx) {
		return
	}
	v.unmounting.Lock() // a task is in the state before its volumes are mounted
	defer v.unmounting.Unlock()
	snap, used := v.Store.Snapshot(), map[string]bool{}
	for t := range state.Tasks.By(snap, "node", v.Node.ID) {
		if rel := state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release)); rel != nil && t.Live() {
			for _, m := range rel.Spec.Volumes {
				used[v.export(m.NFS)] = true
			}
		}
	}
	for _, t := range targets {
		if target := filepath.Join(v.exports(), t.Name()); !used[target] {
			if err := mount.UnmountExport(target); err != nil {
				v.Log.Warn("cannot unmount a directory of another NFS server", "err", err)
			}
		}
	}
}
