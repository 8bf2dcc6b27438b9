package volumes

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/server"
	"appliance/node/shell"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// PathFiles is the path of ServeFiles on every node.
const PathFiles = "/rpc/volume/files"

const (
	// maxFileRequests is how many requests for files a node handles at the same time.
	maxFileRequests = 8
	// fileTime limits one operation on a file.
	fileTime = time.Minute
	// fileSyncs is cutOffSyncs for an operation on a file. It is less: somebody waits, and can repeat the command elsewhere.
	fileSyncs = 2
	// handoverTime limits the wait for the next master of a volume, which only serves to explain an error.
	handoverTime = 3 * time.Second
)

// Files answers a request that shell.Run has sent, for an action on the files of a volume: ActionList, ActionPack or
// ActionUnpack, as the caller was permitted. The node that has the data does it, whether an app uses the volume or not.
// If that is lost before any data has passed, its successor does it.
func (v *Service) Files(w http.ResponseWriter, r *http.Request, vol *model.Volume, do shell.Action) error {
	return answerFiles(w, r, do, func(ctx context.Context, at string, e runtime.ExecSpec) error {
		t := &transfer{in: e.Stdin, out: e.Stdout}
		err := v.follow(ctx, vol, func(now *model.Volume) (bool, error) {
			vol = now
			err := v.atPrimary(ctx, vol, do, at, t)
			return unavailable(err) && !t.began.Load(), err
		})
		if !unavailable(err) || vol.Local { // that has no successor, and its errors have their own advice
			return err
		}
		return v.interrupted(ctx, vol, do, t, err)
	})
}

// ServeFiles does an action of Files on this node, for masters.
func (v *Service) ServeFiles(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	vol, do := v.awaitServed(r.Context(), q.Get("id")), shell.Action(q.Get("do"))
	if vol == nil {
		http.Error(w, "this node does not serve the volume: try again in a moment", http.StatusConflict)
		return
	}
	if err := answerFiles(w, r, do, func(ctx context.Context, at string, e runtime.ExecSpec) error { return v.act(ctx, vol, do, at, e) }); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

// answerFiles is shell.Answer for one action on a path.
func answerFiles(w http.ResponseWriter, r *http.Request, do shell.Action, run func(ctx context.Context, at string, e runtime.ExecSpec) error) error {
	return shell.Answer(w, r, func(ctx context.Context, c shell.Command, e runtime.ExecSpec) (int, error) {
		if c.Do != do || len(c.Args) != 1 {
			return 0, model.Errorf(model.CodeInvalid, "the request differs from what was permitted")
		}
		return 0, run(ctx, c.Args[0], e)
	})
}

// act carries out an action on a path of a volume that this node has. Standard error gets the name of each temporary file,
// in one write, before that is created.
func (v *Service) act(ctx context.Context, vol *model.Volume, do shell.Action, at string, e runtime.ExecSpec) error {
	defer v.copying.Add(-1)
	if v.copying.Add(1) > maxFileRequests {
		return model.Errorf(model.CodeExhausted, "%s already copies files of %d volumes", v.Node.Name, maxFileRequests).Try("try again when one of them is done")
	}
	tree, end, err := v.tree(ctx, vol)
	if err != nil {
		return err
	}
	defer end()
	if t, ok := tree.(*volumeTree); ok {
		t.temporaries = e.Stderr
	}
	if path.Base(at) == ".." {
		at += "/." // it has no name for a copy
	}
	out := whileListed{e.Stdout, v.Store, vol.Identity()}
	name, err := resolve(tree, at)
	switch {
	case err != nil:
	case do == shell.ActionList:
		err = shell.ListTree(out, tree, name)
	case do == shell.ActionPack:
		err = v.packIntact(out, vol, tree, name, shell.Top(at))
	case do == shell.ActionUnpack:
		err = shell.UnpackTree(e.Stdin, tree, destination(tree, name, at), shell.Kept)
	case do == actionTidy && shell.IsTemporary(name):
		err = tree.Remove(name)
	default:
		err = model.Errorf(model.CodeInvalid, "this node cannot %s", do)
	}
	if err = cmp.Or(err, out.check()); err == nil {
		return nil
	}
	return cmp.Or(v.checkServed(ctx, vol), fileError(err, vol))
}

// whileListed writes only as long as the state has a volume. The files of a local one are deleted one by one afterwards, which
// looks like the work of an app.
type whileListed struct {
	to       io.Writer
	store    *state.Store
	identity string
}

func (w whileListed) check() error {
	if identified(w.store.Snapshot(), w.identity) == nil {
		return errors.New("the volume was deleted")
	}
	return nil
}

func (w whileListed) Write(p []byte) (int, error) {
	if err := w.check(); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}

// maxSymlinks limits the symbolic links in a path, as Linux does.
const maxSymlinks = 40

// resolve returns the name that a path has in a tree, after following each symbolic link before a slash.
func resolve(tree shell.Tree, at string) (string, error) {
	name, rest := ".", at
	for links := 0; rest != ""; {
		part, after, slash := strings.Cut(rest, "/")
		if name, rest = path.Join(name, part), after; name == ".." && links == 0 {
			name = "." // as in every root directory
		} else if name == ".." || links > maxSymlinks {
			return "", &fs.PathError{Op: "open", Path: at, Err: syscall.ELOOP}
		}
		if !slash {
			break
		}
		if info, err := tree.Lstat(name); err != nil {
			return "", err
		} else if info.IsDir() {
			continue
		} else if info.Mode()&fs.ModeSymlink == 0 {
			return "", model.Errorf(model.CodeInvalid, "%s is not a directory", name).Try("name a directory, or a file without a slash after it")
		}
		target, err := tree.ReadLink(name)
		if err != nil || path.IsAbs(target) { // only a container knows where that is
			return "", cmp.Or[error](err, &fs.PathError{Op: "open", Path: at, Err: syscall.ELOOP})
		}
		name, rest, links = path.Dir(name), target+"/"+rest, links+1
	}
	return name, nil
}

// destination returns where a copy to the path at goes, which resolves to name. It does not replace a link to a directory.
func destination(tree shell.Tree, name, at string) string {
	if shell.MeansDirectory(at) {
		return name + "/"
	}
	if dir, err := resolve(tree, name+"/"); err == nil {
		if info, err := tree.Lstat(dir); err == nil && info.IsDir() {
			return dir
		}
	}
	return name
}

// checkServed returns an error if a volume is not on this node any more. A master stops serving one before the state names
// the next, so it waits for that.
func (v *Service) checkServed(ctx context.Context, vol *model.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, handoverTime)
	defer cancel()
	if v.awaitServed(ctx, vol.Identity()) != nil {
		return nil
	}
	return departed(v.Store.Snapshot(), vol)
}

// repeatCopy is the advice after a copy has ended half way. The same command would put a directory into its own partial copy.
const repeatCopy = "repeat the command (with /. after the source, if it has made the destination directory)"

// departed is the error of an action on a volume that has left its primary.
func departed(snap *state.Snapshot, vol *model.Volume) error {
	if identified(snap, vol.Identity()) == nil {
		return model.Errorf(model.CodeConflict, "the command was interrupted").Because("volume %s was deleted or restored meanwhile", vol.Name).Try("list the volumes: appliance volumes")
	}
	return model.Errorf(model.CodeUnavailable, "the command was interrupted").Because("volume %s has moved to another master", vol.Name).Try(repeatCopy)
}

// fileError explains an error of a tree.
func fileError(err error, vol *model.Volume) error {
	volume := vol.Name
	var at *fs.PathError
	_ = errors.As(err, &at)
	full := model.Errorf(model.CodeExhausted, "volume %s is full", volume).Because("%v", err).
		Try("change its limit: appliance volumes resize %s SIZE; for a local one, in the app file. That also allows more files. If it is below both limits, the disk is full: appliance doctor", volume)
	if vol.MaxBytes == 0 {
		full = full.Try("it has no limit, so free space or inodes on the disk of its node; see which one that is: appliance volumes")
	}
	switch e, _ := errors.AsType[*model.Error](err); {
	case e != nil && e.Code == model.CodeExhausted:
		return full.Because("%s", e.Why).Try("%s. Or %s", full.Fix, e.Fix)
	case at == nil:
		return err
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(model.CodeNotFound, "there is no %s in volume %s", at.Path, volume).Try("see what is there: appliance volumes ls %s", volume)
	case errors.Is(err, syscall.ELOOP):
		return model.Errorf(model.CodeInvalid, "%s in volume %s is behind a symbolic link", at.Path, volume).Because("it begins with a slash, leads out of the volume, or in a circle").
			Try("name the directory that the link leads to")
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return full
	case errors.Is(err, errCutOff):
		return model.Errorf(model.CodeUnavailable, "%v", errCutOff).Try("run the command on another master")
	case errors.Is(err, client.ErrClosed), errors.Is(err, rpc.ErrFenced), errors.Is(err, syscall.EINTR):
		return model.Errorf(model.CodeUnavailable, "volume %s does not answer any more", volume).Because("%v", err).Try("see which master serves it, and try again: appliance volumes")
	}
	return model.Errorf(model.CodeConflict, "%s in volume %s cannot be copied", at.Path, volume).Because("%v", at.Err)
}

// tree returns the files of a volume that this node has. end must be called.
func (v *Service) tree(ctx context.Context, vol *model.Volume) (tree shell.Tree, end func(), err error) {
	id := vol.Identity()
	if vol.Local {
		root, err := v.openLocal(ctx, vol)
		if errors.Is(err, fs.ErrNotExist) {
			err = cmp.Or[error](v.checkLocalData(vol), model.Errorf(model.CodeConflict, "volume %s has no files yet", vol.Name).Because("its first instance makes the directory"))
		}
		if err != nil {
			return nil, nil, err
		}
		return shell.Dir{Root: root}, func() { root.Close() }, nil
	}
	if err := v.awaitDelegates(ctx, vol); err != nil {
		return nil, nil, err
	}
	t := &volumeTree{ctx: ctx, dir: "."}
	var stop func()
	t.served, stop = v.whileReachable(context.WithoutCancel(ctx), vol, fileSyncs, t.stalled) // an interrupted copy still tidies up
	cfg := client.Config{Owner: server.Inside(rand.Text()), Log: v.Log, Dial: func(context.Context) (net.Conn, error) {
		if t.served.Err() != nil {
			return nil, rpc.ErrFenced // fails all requests, also those of Close
		}
		c, err := v.server.Connect(id)
		if err == nil {
			context.AfterFunc(t.served, func() { c.Close() })
		}
		return c, err
	}}
	rand.Read(cfg.Verifier[:])
	t.c = client.New(cfg)
	return t, func() { t.c.Close(); stop() }, nil
}

// awaitDelegates returns an error if a node that does not answer has a volume for itself, unless that ends soon. To use the
// volume would take it from that node, whose app would lose changes and get EIO.
func (v *Service) awaitDelegates(ctx context.Context, vol *model.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, failoverTime)
	defer cancel()
	for {
		snap, nodes := v.Store.Snapshot(), v.server.Delegates(vol.Identity())
		i := slices.IndexFunc(nodes, func(node string) bool { return goesOn(snap, vol.Identity(), node) && !v.Alive(node) })
		if i < 0 {
			return nil
		}
		if sleep.For(ctx, redialEvery) != nil {
			return model.Errorf(model.CodeConflict, "the files of volume %s cannot be used now", vol.Name).
				Because("%s runs its app, may have changes that it has not sent, and does not answer", state.NodeName(snap, nodes[i])).
				Try("wait until it is back; or use what the masters have: appliance volumes snapshot %s", vol.Name)
		}
	}
}

// volumeTree is the shell.Tree of a volume that a master serves. It uses the volume like a mount does, so locks,
// limits and copies are respected. Not safe for concurrent use.
type volumeTree struct {
	ctx context.Context
	c   *client.Client
	dir string // the last directory, and its handle; nil: the root
	fh  []byte
	buf []byte // of the file that is written; there is one at a time

	served      context.Context           // see whileReachable
	since       atomic.Pointer[time.Time] // when the running operation began; nil: there is none
	temporaries io.Writer                 // see act; may be nil
}

// stalled reports whether an operation waits for the volume. A copy that waits for its user does not. Safe for concurrent use.
func (t *volumeTree) stalled() bool {
	since := t.since.Load()
	return since != nil && time.Since(*since) > watchEvery/2
}

// try runs one operation on a file and names it in the error.
func (t *volumeTree) try(op, name string, run func(by client.Caller) error) error {
	ctx := t.ctx
	if op == "close" || op == "remove" || op == "create" { // an interrupted copy still removes or empties its incomplete file
		ctx = context.WithoutCancel(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, fileTime)
	defer cancel()
	if (op == "create" || op == "link") && t.temporaries != nil && shell.IsTemporary(name) {
		_, _ = io.WriteString(t.temporaries, name) // if the caller is gone, ctx ends
	}
	t.since.Store(new(time.Now()))
	err := run(client.Caller{C: ctx.Done()})
	t.since.Store(nil)
	if err != nil && t.served.Err() != nil {
		err = fmt.Errorf("%w: %w", rpc.ErrFenced, context.Cause(t.served))
	}
	if status, ok := errors.AsType[proto.Status](err); ok {
		err = status.Errno()
	}
	if errors.Is(err, syscall.ESTALE) {
		err = fs.ErrNotExist // removed meanwhile
	}
	if err != nil {
		err = &fs.PathError{Op: op, Path: name, Err: err}
	}
	return err
}

// in returns the handle of the directory that has a name, and the name's last part.
func (t *volumeTree) in(by client.Caller, name string) (fh []byte, last string, err error) {
	dir, last := path.Split(name)
	if dir = path.Clean(dir); dir == t.dir {
		return t.fh, last, nil
	}
	if dir != "." {
		for part := range strings.SplitSeq(dir, "/") {
			a, err := t.c.Lookup(by, fh, part)
			if err != nil {
				return nil, "", err
			}
			fh = a.FH
		}
	}
	t.dir, t.fh = dir, fh
	return fh, last, nil
}

func (t *volumeTree) attr(by client.Caller, name string) (proto.Attr, error) {
	if name == "." {
		return t.c.Getattr(by, nil)
	}
	dir, last, err := t.in(by, name)
	if err != nil {
		return proto.Attr{}, err
	}
	return t.c.Lookup(by, dir, last)
}

// Lstat implements fs.ReadLinkFS.
func (t *volumeTree) Lstat(name string) (info fs.FileInfo, err error) {
	err = t.try("stat", name, func(by client.Caller) error {
		a, err := t.attr(by, name)
		if err == nil {
			info = infoOf(name, a)
		}
		return err
	})
	return info, err
}

// Stat implements fs.StatFS. Links are not followed.
func (t *volumeTree) Stat(name string) (fs.FileInfo, error) { return t.Lstat(name) }

var typeflags = map[uint32]byte{proto.Reg: tar.TypeReg, proto.Dir: tar.TypeDir, proto.Lnk: tar.TypeSymlink, proto.Blk: tar.TypeBlock,
	proto.Chr: tar.TypeChar, proto.Fifo: tar.TypeFifo}

func infoOf(name string, a proto.Attr) fs.FileInfo {
	h := tar.Header{Name: name, Size: int64(a.Size), Mode: int64(a.Mode & 0o7777), Uid: int(a.UID), Gid: int(a.GID), ModTime: time.Unix(0, a.Mtime),
		Typeflag: typeflags[a.Type]}
	if a.Type == proto.Sock { // tar has no flag for it
		h.Mode |= syscall.S_IFSOCK
	}
	if a.Nlink > 1 {
		return shell.Linked{FileInfo: h.FileInfo(), Inode: a.Fileid}
	}
	return h.FileInfo()
}

// ReadLink implements fs.ReadLinkFS.
func (t *volumeTree) ReadLink(name string) (target string, err error) {
	err = t.try("readlink", name, func(by client.Caller) error {
		a, err := t.attr(by, name)
		if err == nil {
			target, err = t.c.Readlink(by, a.FH)
		}
		return err
	})
	return target, err
}

// ReadDir implements fs.ReadDirFS.
func (t *volumeTree) ReadDir(name string) ([]fs.DirEntry, error) {
	var out []fs.DirEntry
	var dir proto.Attr
	err := t.try("readdir", name, func(by client.Caller) (err error) {
		dir, err = t.attr(by, name)
		return err
	})
	var last uint64
	for end := false; err == nil && !end; {
		err = t.try("readdir", name, func(by client.Caller) error {
			entries, done, err := t.c.Readdir(by, dir.FH, last)
			for _, e := range entries {
				last = e.Cookie
				out = append(out, &entry{infoOf(e.Name, e.Attr), t, path.Join(name, e.Name)})
			}
			end = done || len(entries) == 0
			return err
		})
	}
	slices.SortFunc(out, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	return slices.CompactFunc(out, func(a, b fs.DirEntry) bool { return a.Name() == b.Name() }), err // a replaced one comes again
}

// entry knows only name and type before Info is called.
type entry struct {
	fs.FileInfo
	tree *volumeTree
	path string
}

func (e *entry) Type() fs.FileMode          { return e.Mode().Type() }
func (e *entry) Info() (fs.FileInfo, error) { return e.tree.Lstat(e.path) }

// Open implements fs.FS, for regular files.
func (t *volumeTree) Open(name string) (fs.File, error) {
	f := &volumeFile{t: t, name: name}
	return f, t.try("open", name, func(by client.Caller) error {
		a, err := t.attr(by, name)
		if err == nil {
			f.info = infoOf(name, a)
			f.f, err = t.c.Open(by, a.FH, a.Fileid)
		}
		return err
	})
}

// Create implements shell.Tree.
func (t *volumeTree) Create(name string, mode fs.FileMode) (shell.NewFile, error) {
	return t.create(name, proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: uint32(mode.Perm())}, true)
}

// Overwrite implements shell.Tree.
func (t *volumeTree) Overwrite(name string) (shell.NewFile, error) {
	return t.create(name, proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}, false)
}

func (t *volumeTree) create(name string, set proto.SetAttr, exclusive bool) (shell.NewFile, error) {
	f := &volumeFile{t: t, name: name}
	t.buf = t.buf[:0]
	return f, t.try("create", name, func(by client.Caller) error {
		dir, last, err := t.in(by, name)
		if err != nil {
			return err
		}
		var verf [8]byte
		rand.Read(verf[:])
		f.f, _, err = t.c.Create(by, dir, last, set, exclusive, verf)
		return err
	})
}

// make creates something in a directory.
func (t *volumeTree) make(name string, n client.Node, mode fs.FileMode) error {
	return t.try("create", name, func(by client.Caller) error {
		dir, last, err := t.in(by, name)
		if err == nil {
			_, err = t.c.Make(by, dir, last, n, proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: uint32(mode.Perm())})
		}
		return err
	})
}

// Mkdir implements shell.Tree.
func (t *volumeTree) Mkdir(name string, mode fs.FileMode) error {
	return t.make(name, client.Node{Kind: proto.Dir}, mode)
}

// Symlink implements shell.Tree.
func (t *volumeTree) Symlink(target, name string) error {
	return t.make(name, client.Node{Kind: proto.Lnk, Target: target}, 0o777)
}

// Remove implements shell.Tree.
func (t *volumeTree) Remove(name string) error {
	return t.try("remove", name, func(by client.Caller) error {
		dir, last, err := t.in(by, name)
		if err == nil {
			err = t.c.Remove(by, dir, last)
			t.dir, t.fh = ".", nil
		}
		return err
	})
}

// Rename implements shell.Tree.
func (t *volumeTree) Rename(old, name string) error {
	return t.try("rename", name, func(by client.Caller) error {
		from, was, err := t.in(by, old)
		if err != nil {
			return err
		}
		dir, last, err := t.in(by, name)
		if err == nil {
			err = t.c.Rename(by, from, was, dir, last)
		}
		return err
	})
}

// Sync implements shell.Tree. Each change was durable when it returned.
func (t *volumeTree) Sync() error { return nil }

// Link implements shell.Tree.
func (t *volumeTree) Link(old, name string) error {
	return t.try("link", name, func(by client.Caller) error {
		a, err := t.attr(by, old)
		if err != nil {
			return fmt.Errorf("%s: %w", old, err)
		}
		dir, last, err := t.in(by, name)
		if err == nil {
			_, err = t.c.Link(by, a.FH, dir, last)
		}
		return err
	})
}

// SetInfo implements shell.Tree.
func (t *volumeTree) SetInfo(name string, info fs.FileInfo, uid, gid int) error {
	modified := proto.Nanoseconds(info.ModTime().Unix(), uint32(info.ModTime().Nanosecond()))
	set := proto.SetAttr{Mask: proto.Bits(proto.AttrMtimeSet, proto.AttrOwner, proto.AttrGroup), Mtime: modified, UID: uint32(uid), GID: uint32(gid)}
	if info.Mode()&fs.ModeSymlink == 0 {
		set.Mask.Set(proto.AttrMode)
		set.Mode = uint32(info.Sys().(*tar.Header).Mode)
	}
	return t.try("set", name, func(by client.Caller) error {
		a, err := t.attr(by, name)
		if err == nil {
			_, err = t.c.Setattr(by, a.FH, nil, set)
		}
		return err
	})
}

// volumeFile is an open regular file, for reading or for writing from its beginning.
type volumeFile struct {
	t     *volumeTree
	name  string
	f     *client.File
	info  fs.FileInfo
	off   uint64
	ahead []byte // was read already
}

func (f *volumeFile) Stat() (fs.FileInfo, error) { return f.info, nil }

func (f *volumeFile) Read(buf []byte) (int, error) {
	if len(f.ahead) == 0 {
		more := make([]byte, min(proto.MaxIO, max(1, f.info.Size()-int64(f.off))))
		err := f.t.try("read", f.name, func(by client.Caller) error {
			n, err := f.f.Read(by, f.off, more)
			f.ahead = more[:n]
			return err
		})
		if err != nil {
			return 0, err
		}
		f.off += uint64(len(f.ahead))
	}
	n := copy(buf, f.ahead)
	if f.ahead = f.ahead[n:]; n == 0 && len(buf) > 0 {
		return 0, io.EOF
	}
	return n, nil
}

func (f *volumeFile) WriteAt(data []byte, off int64) (int, error) {
	if uint64(off) != f.off+uint64(len(f.t.buf)) {
		if err := f.flush(); err != nil {
			return 0, err
		}
		f.off = uint64(off)
	}
	if f.t.buf = append(f.t.buf, data...); len(f.t.buf) < proto.MaxIO {
		return len(data), nil
	}
	return len(data), f.flush()
}

func (f *volumeFile) flush() error {
	data := f.t.buf
	f.t.buf = data[:0]
	err := f.t.try("write", f.name, func(by client.Caller) error { return f.f.Write(by, f.off, data) })
	f.off += uint64(len(data))
	return err
}

// Close returns when the data is durable.
func (f *volumeFile) Close() error {
	return errors.Join(f.flush(), f.t.try("close", f.name, f.f.Close))
}
