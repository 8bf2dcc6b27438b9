package lyingfs

import (
	"encoding/json"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Serve mounts the directory root at point and serves it until it is unmounted. It
// calls ready once it is mounted. It listens for Set and Hits at address, a unix socket
// ("@name" is an abstract one, without a file).
func Serve(root, point, address string, ready func()) error {
	d := &disk{}
	server, err := mount(root, point, d)
	if err != nil {
		return err
	}
	l, err := net.Listen("unix", address)
	if err != nil {
		return fmt.Errorf("lying disk: %w", err)
	}
	defer l.Close()
	go d.listen(l)
	ready()
	server.Wait()
	return nil
}

// attrTime is how long the kernel may cache attributes: only this file system changes
// the directory.
const attrTime = time.Second

func mount(root, point string, d *disk) (*fuse.Server, error) {
	var st syscall.Stat_t
	if err := syscall.Stat(root, &st); err != nil {
		return nil, fmt.Errorf("lying disk: %s: %w", root, err)
	}
	data := &fs.LoopbackRoot{Path: root, Dev: uint64(st.Dev),
		//lint:ignore SA1019 its successor would copy a node that is in use
		NewNode: func(data *fs.LoopbackRoot, _ *fs.Inode, _ string, _ *syscall.Stat_t) fs.InodeEmbedder {
			return &node{RootData: data, disk: d}
		}}
	top := &node{RootData: data, disk: d}
	data.RootNode = top
	t := attrTime
	server, err := fs.Mount(point, top, &fs.Options{AttrTimeout: &t, EntryTimeout: &t, NullPermissions: true,
		AllowOther: true, Options: []string{"default_permissions"}, FsName: "lying", Name: "lying",
		MaxWrite: 1 << 20, DirectMountStrict: true, DirectMountFlags: unix.MS_NOSUID | unix.MS_NODEV, DisableXAttrs: true,
		DisableSplice: true}) // the largest reads do not fit a pipe, and go-fuse would log each
	if err != nil {
		return nil, fmt.Errorf("lying disk at %s: %w: the kernel needs FUSE", point, err)
	}
	return server, nil
}

// message is the request and the answer on a connection. With a nil Set the behaviour
// does not change.
type message struct {
	Set   *Behaviour `json:"set,omitempty"`
	Hits  uint64     `json:"hits"`
	Error string     `json:"error,omitempty"`
}

// requestTime is the timeout of one request.
const requestTime = 5 * time.Second

func (d *disk) listen(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(requestTime))
			var m message
			if err := json.NewDecoder(conn).Decode(&m); err != nil {
				return
			}
			if m.Set != nil {
				d.set(*m.Set)
			}
			_ = json.NewEncoder(conn).Encode(message{Hits: d.hits.Load()}) // fails only if the client has exited
		}()
	}
}

// Set changes the behaviour of the disk that listens at address. It returns how many
// operations the disk has delayed or refused until now.
func Set(address string, b Behaviour) (hits uint64, err error) {
	return ask(address, message{Set: &b})
}

// Hits returns how many operations the disk has delayed or refused.
func Hits(address string) (uint64, error) { return ask(address, message{}) }

func ask(address string, m message) (uint64, error) {
	conn, err := net.DialTimeout("unix", address, requestTime)
	if err != nil {
		return 0, fmt.Errorf("lying disk: %w", err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(requestTime))
	if err := json.NewEncoder(conn).Encode(m); err != nil {
		return 0, fmt.Errorf("lying disk: %w", err)
	}
	if err := json.NewDecoder(conn).Decode(&m); err != nil {
		return 0, fmt.Errorf("lying disk: %w", err)
	}
	return m.Hits, nil
}
