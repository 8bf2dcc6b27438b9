package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/node/backup/restic"
	"appliance/node/backup/restic/restictest"
	"appliance/node/config"
	"appliance/node/trust"
	"appliance/node/volumes"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/peer"
	"appliance/registry/ref"
)

func TestMain(m *testing.M) {
	restic.KeyCost = 64 // the tests open hundreds of repositories
	m.Run()
}

// master is the only one of a cluster, with real keys, volumes and images, and a log that applies
// entries at once.
type master struct {
	*commandtest.Cluster
	*Service
	secrets *trust.Secrets
	volumes string // their directory
	keys    string // likewise
}

func newMaster(t *testing.T, name string) *master {
	t.Helper()
	m := &master{Cluster: &commandtest.Cluster{Store: state.New()}}
	now, log := time.Now().UTC(), slog.New(slog.DiscardHandler)
	cfg := config.Config{ID: pki.NewID(), Name: name, Role: model.RoleMaster, Advertise: "127.0.0.1", Data: t.TempDir(), Run: t.TempDir()}
	fail := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ca, err := pki.NewCA(rand.Reader, now, pki.NewID())
	fail(err)
	fail(trust.StoreFounder(cfg, ca, now))
	rings, err := trust.FounderTrust(cfg, ca, now)
	fail(err)
	m.Must(&command.InitCluster{Cluster: model.Cluster{ID: ca.Cluster, Name: name, CACert: ca.CertPEM(), Trust: rings, Level: command.Speaks},
		Environments: []model.Environment{{Name: "test"}}},
		&command.RegisterNode{Node: model.Node{ID: cfg.ID, Name: name, Role: cfg.Role, Addr: cfg.Advertise, Status: model.NodeReady, Level: command.Speaks}, At: now})
	keys, err := cfg.PKI().Keychain(now)
	fail(err)
	sync := func(context.Context) error { return nil }
	keeper, err := trust.Open(trust.Config{Node: cfg, Keys: keys, Store: m.Cluster.Store, Proposer: m.Cluster, Log: log,
		Masters: func() []string { return nil }, Fresh: func() bool { return true }, Sync: sync, Gossip: func([][]byte) error { return nil }})
	fail(err)
	m.secrets, m.volumes = keeper.Secrets, cfg.Dir("volumes")
	m.keys = string(cfg.PKI())
	shared, err := volumes.Open(volumes.Config{Node: cfg, Store: m.Cluster.Store, Proposer: m.Cluster, Sync: sync, Log: log,
		Lost: func(string) bool { return false }, CutFrom: func(string) []string { return nil }, Leader: func() string { return cfg.ID }})
	fail(err)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- shared.Run(ctx) }()
	t.Cleanup(func() { stop(); fail(<-ended) })
	blobs, err := blob.New(cfg.Dir("blobs"), blob.Options{Log: log})
	fail(err)
	images := peer.New(peer.Config{Store: blobs, Client: http.DefaultClient, Masters: func() []peer.Master { return []peer.Master{{URL: "https://self", Self: true}} }})
	m.Service = &Service{Config{Node: cfg.ID, Store: m.Cluster.Store, Proposer: m.Cluster, Sync: sync, Term: func() uint64 { return 1 }, Version: "test",
		Keys: keeper.Secrets, Images: images, Received: blobs, Volumes: shared, Log: log,
		GivenUp: func(*state.Snapshot, ref.Digest) bool { return false }}}
	return m
}

// volume adds a volume with one file.
func (m *master) volume(t *testing.T, name, text string) {
	t.Helper()
	m.volumeOf(t, "test", name, text)
}

func (m *master) volumeOf(t *testing.T, env, name, text string) {
	t.Helper()
	v, err := store.Open(t.TempDir(), store.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	a, _, err := v.Create(store.Root, "file", store.Record{Kind: proto.Reg, Set: proto.SetAttr{Mode: 0o644}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := v.Write(a.Ino, 0, []byte(text), true, store.Origin{}); err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	out := tar.NewWriter(&archive)
	put := func(name string, size int64, r io.Reader) error {
		if err := out.WriteHeader(&tar.Header{Name: name, Size: size}); err != nil {
			return err
		}
		_, err := io.Copy(out, r)
		return err
	}
	if err := v.Backup(store.Receiver{}, put); err != nil {
		t.Fatal(err)
	}
	if err := put("options.json", 2, strings.NewReader("{}")); err != nil {
		t.Fatal(err)
	}
	row, err := m.Volumes.Restore(t.Context(), name, &archive)
	if err != nil {
		t.Fatal(err)
	}
	row.Env, row.MaxBytes = env, 1<<30
	m.Must(&command.PutVolume{Volume: row})
	m.content(t, name)
}

// content returns the data of a volume's files.
func (m *master) content(t *testing.T, name string) (out string) {
	t.Helper()
	var archive bytes.Buffer
	if err := m.Volumes.Backup(t.Context(), state.Volumes.Get(m.Cluster.Store.Snapshot(), name), &archive); err != nil { // also right after its creation
		t.Fatal(err)
	}
	for in := tar.NewReader(&archive); ; {
		h, err := in.Next()
		if err == io.EOF {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(h.Name, "data/") {
			text, _ := io.ReadAll(in)
			out += string(text)
		}
	}
}

// image adds an image with one layer.
func (m *master) image(t *testing.T, repo, layer string) (digests []ref.Digest) {
	t.Helper()
	for _, content := range []string{layer, "manifest of " + layer} {
		d := ref.FromBytes([]byte(content))
		if _, err := m.Received.Put(d, strings.NewReader(content)); err != nil {
			t.Fatal(err)
		}
		digests = append(digests, d)
	}
	m.Must(&command.PutManifest{Manifest: model.Manifest{Repo: repo, Digest: string(digests[1]), Blobs: []string{string(digests[0])}, PushedAt: time.Now()}, Tags: []string{"latest"}})
	return digests
}

func (m *master) secret(t *testing.T, name, value string) {
	t.Helper()
	if _, err := m.secrets.PutSecret(t.Context(), m.Cluster, "", name, []byte(value)); err != nil {
		t.Fatal(err)
	}
}

func quiet(string) {}

func TestBackupWithTooLargeAStateIsNotComplete(t *testing.T) {
	at, m, next := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "m"), newMaster(t, "next")
	m.stateLimit, next.stateLimit = 100, 100
	m.volume(t, "shop", "text")
	b, err := m.Create(t.Context(), at, 0, quiet)
	if err != nil || !slices.Equal(b.Missing, []string{"state"}) {
		t.Fatalf("%+v, %v", b, err)
	}
	if _, err := next.Restore(t.Context(), at, Selection{ID: b.ID}, quiet); !strings.Contains(fmt.Sprint(err), "--volume") {
		t.Error("all of it:", err)
	}
	if out, err := next.Restore(t.Context(), at, Selection{Volume: "shop"}, quiet); err != nil || next.content(t, out.Volumes[0]) != "text" {
		t.Error("its volume:", err)
	}
}

// damagedLayer adds an image, and changes its layer "layer" on the disk. The store hashes a file only when it first opens it.
func (m *master) damagedLayer(t *testing.T) ref.Digest {
	t.Helper()
	layer := m.image(t, "web", "layer")[0]
	content, err := m.Received.Open(layer)
	if err != nil {
		t.Fatal(err)
	}
	path := content.ReadSeekCloser.(*os.File).Name()
	if err := errors.Join(content.Close(), os.Chmod(path, 0o600), os.WriteFile(path, []byte("lazer"), 0o600), os.Chtimes(path, time.Time{}, content.Modified)); err != nil {
		t.Fatal(err)
	}
	return layer
}

func TestDamagedImageIsTakenFromAnotherMaster(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m, other := newMaster(t, "m"), newMaster(t, "other")
	m.damagedLayer(t)
	other.image(t, "web", "layer")
	served := httptest.NewServer(other.Images.(*peer.Service).Handler())
	defer served.Close()
	m.Images = peer.New(peer.Config{Store: m.Received, Client: served.Client(),
		Masters: func() []peer.Master { return []peer.Master{{URL: "https://self", Self: true}, {URL: served.URL}} }})
	if b, err := m.Create(t.Context(), at, 0, quiet); err != nil || len(b.Missing) > 0 {
		t.Fatalf("%+v %v", b, err)
	}
	if _, err := newMaster(t, "next").Restore(t.Context(), at, Selection{}, quiet); err != nil {
		t.Error(err)
	}
}

// A restore refuses a part of an image that does not have its digest.
func TestImageThatIsDamagedOnTheDiskIsNotCopied(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	layer := m.damagedLayer(t)
	said := ""
	if b, err := m.Create(t.Context(), at, 0, func(line string) { said += line }); err != nil || !slices.Equal(b.Missing, []string{imageDir + string(layer)}) {
		t.Errorf("%+v %v", b, err)
	}
	if !strings.Contains(said, "push the image again") {
		t.Errorf("it does not say what helps: %s", said)
	}
	if _, err := m.Received.Stat(layer); err == nil {
		t.Error("the damaged copy stays, so no other master replaces it")
	}
	if _, err := m.Received.Put(layer, strings.NewReader("layer")); err != nil {
		t.Fatal(err)
	}
	m.create(t, at, 0)
	if _, err := newMaster(t, "next").Restore(t.Context(), at, Selection{}, quiet); err != nil {
		t.Errorf("after the repair: %v", err)
	}
}

// An image that is built again has another digest, and an old release keeps the lost one in the registry.
func TestLostImageThatNoAppNeedsIsLeftOut(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	old, needed := m.image(t, "web", "old")[0], m.image(t, "db", "needed")[0]
	if err := errors.Join(m.Received.Delete(old), m.Received.Delete(needed)); err != nil {
		t.Fatal(err)
	}
	m.GivenUp = func(_ *state.Snapshot, d ref.Digest) bool { return d == old }
	if b, err := m.Create(t.Context(), at, 0, quiet); err != nil || !slices.Equal(b.Missing, []string{imageDir + string(needed)}) {
		t.Errorf("%+v %v", b, err)
	}
}

// What cannot be read is named, and the rest is there for those who ask for it.
func TestBackupWithoutAPart(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	m.volume(t, "shop", "text")
	complete := m.create(t, at, 0)
	m.Must(&command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone", MaxBytes: 1 << 20, UID: 999}})
	made, err := m.Create(t.Context(), at, 0, quiet)
	if err != nil || !slices.Equal(made.Missing, []string{"volumes/away"}) {
		t.Fatalf("%+v %v", made, err)
	}
	next := newMaster(t, "next")
	_, err = next.Restore(t.Context(), at, Selection{}, quiet)
	if model.CodeOf(err) != model.CodeConflict || !strings.Contains(err.Error(), "volumes/away") || !strings.Contains(err.Error(), complete) {
		t.Fatalf("without an id: %v", err)
	}
	out, err := next.Restore(t.Context(), at, Selection{ID: made.ID}, quiet)
	if err != nil || !slices.Equal(out.Empty, []string{"away"}) || next.content(t, "shop") != "text" || next.content(t, "away") != "" {
		t.Errorf("%+v %v", out, err)
	}
	if v := state.Volumes.Get(next.Cluster.Store.Snapshot(), "away"); v.MaxBytes != 1<<20 || v.UID != 999 {
		t.Errorf("the empty volume has lost its settings: %+v", v)
	}
}

func TestRefusals(t *testing.T) {
	m, dir := newMaster(t, "m"), t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "photo"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	good := Place{Repository: t.TempDir(), Password: "correct horse"}
	if _, err := m.Create(t.Context(), good, 0, quiet); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		at   Place
		code model.Code
	}{
		"a relative path":            {Place{Repository: "backup", Password: "correct horse"}, model.CodeInvalid},
		"a missing directory":        {Place{Repository: "/does/not/exist", Password: "correct horse"}, model.CodeNotFound},
		"a disk that is not mounted": {Place{Repository: t.TempDir(), Password: "correct horse", Existing: true}, model.CodeNotFound},
		"a short password":           {Place{Repository: t.TempDir(), Password: "short"}, model.CodeInvalid},
		"a bucket, no credentials":   {Place{Repository: "s3:host/bucket", Password: "correct horse"}, model.CodeInvalid},
		"a host that is an option":   {Place{Repository: "sftp:-oProxyCommand=x:/backup", Password: "correct horse"}, model.CodeInvalid},
		"other files are there":      {Place{Repository: dir, Password: "correct horse"}, model.CodeConflict},
		"a space that restic drops":  {Place{Repository: t.TempDir(), Password: "correct horse "}, model.CodeInvalid},
		"a byte order mark":          {Place{Repository: t.TempDir(), Password: "\ufeffcorrect horse"}, model.CodeInvalid},
		"a wrong password":           {Place{Repository: good.Repository, Password: "battery staple"}, model.CodeDenied},
	} {
		if _, err := m.Create(t.Context(), c.at, 0, quiet); model.CodeOf(err) != c.code {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := m.Restore(t.Context(), good, Selection{ID: "abcdef"}, quiet); model.CodeOf(err) != model.CodeNotFound {
		t.Errorf("an unknown backup: %v", err)
	}
	for _, path := range []string{"data", "index"} {
		if err := os.RemoveAll(filepath.Join(good.Repository, path)); err != nil {
			t.Fatal(err)
		}
	}
	next := newMaster(t, "next")
	if _, err := next.Restore(t.Context(), good, Selection{}, quiet); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("a damaged repository: %v", err)
	}
	if n := state.KVs.Count(next.Cluster.Store.Snapshot()); n > 0 {
		t.Errorf("%d keys were restored", n)
	}
}

func TestInterruptedCreationIsCompleted(t *testing.T) {
	m, at := newMaster(t, "m"), Place{Repository: t.TempDir(), Password: "correct horse"}
	ctx, d := t.Context(), restic.Dir(at.Repository)
	_, err := restic.Create(ctx, d, at.Password)
	if err := errors.Join(err, d.Remove(ctx, "config"), d.Save(ctx, "config.123.tmp", nil), d.Save(ctx, "keys/"+restic.ID{}.String()+".new", nil)); err != nil {
		t.Fatal(err)
	}
	refused := func(password string, code model.Code) {
		t.Helper()
		before, _ := d.List(ctx, ".")
		_, err := m.Create(ctx, Place{Repository: at.Repository, Password: password}, 0, quiet)
		if after, _ := d.List(ctx, "."); model.CodeOf(err) != code || !slices.Equal(before, after) {
			t.Errorf("%v became %v: %v", before, after, err)
		}
	}
	refused("battery staple", model.CodeConflict)
	for _, name := range []string{"config.yaml", "keys/id_rsa", "data/00/" + restic.ID{}.String()} {
		saved := d.Save(ctx, name, nil)
		refused(at.Password, model.CodeConflict)
		if err := errors.Join(saved, d.Remove(ctx, name)); err != nil {
			t.Fatal(err)
		}
	}
	if id := m.create(t, at, 0); !slices.Equal(m.listed(t, at), []string{id}) {
		t.Error("the backup is not listed")
	}
	refused("battery staple", model.CodeDenied)
}

// The target disk is full: that is said, and with more space the backup continues.
func TestFullTargetDisk(t *testing.T) {
	at := Place{Repository: needs.Disk(t, "24m"), Password: "correct horse"}
	m := newMaster(t, "m")
	if _, err := m.Create(t.Context(), at, 0, quiet); err != nil {
		t.Fatal(err)
	}
	noise := make([]byte, 40<<20)
	rand.Read(noise)
	m.volume(t, "large", string(noise))
	if _, err := m.Create(t.Context(), at, 0, quiet); model.CodeOf(err) != model.CodeExhausted {
		t.Errorf("a full disk: %v", err)
	}
	list, err := m.List(t.Context(), at, quiet)
	if err != nil || len(list) != 1 {
		t.Errorf("%+v %v", list, err)
	}
	if _, err := newMaster(t, "next").Restore(t.Context(), at, Selection{}, quiet); err != nil {
		t.Errorf("the earlier backup: %v", err)
	}
}

// A lower --keep makes room on a disk that old backups have filled, also one of another machine, and the same run uses it.
func TestFullTargetDiskIsPruned(t *testing.T) {
	for _, server := range []string{"", "ssh"} {
		at := Place{Repository: needs.Disk(t, "10m"), Password: "correct horse"}
		if server != "" {
			address := restictest.SSH(t)
			at.Repository = address[:strings.LastIndex(address, ":")+1] + at.Repository
		}
		m := newMaster(t, "m")
		var last string
		for i, size := range []int{3 << 20, 3 << 20, 5 << 20} {
			noise := make([]byte, size)
			rand.Read(noise)
			if i > 0 {
				m.Must(&command.DeleteVolume{Name: fmt.Sprint("v", i-1)})
			}
			m.volume(t, fmt.Sprint("v", i), string(noise))
			if i < 2 {
				last = m.create(t, at, 2)
			}
		}
		if _, err := m.Create(t.Context(), at, 2, quiet); model.CodeOf(err) != model.CodeExhausted {
			t.Fatalf("%s is full: %v", at.Repository, err)
		}
		var between []string
		b, err := m.Create(t.Context(), at, 1, func(doing string) {
			if doing == "beginning again" {
				between = m.listed(t, at)
			}
		})
		if err != nil || !slices.Equal(between, []string{last}) {
			t.Fatalf("%v; before the second attempt there were %v, want %s", err, between, last)
		}
		last = b.ID
		if got := m.listed(t, at); !slices.Equal(got, []string{last}) {
			t.Errorf("there are %v, want %s", got, last)
		}
		m.create(t, at, 1)
	}
}

// The new backup fits, but not a second time what it has in common with the old one.
func TestDiskThatFillsWhileOldBackupsAreDeleted(t *testing.T) {
	at := Place{Repository: needs.Disk(t, "12m"), Password: "correct horse"}
	m := newMaster(t, "m")
	add := func(name string, mib int) {
		noise := make([]byte, mib<<20)
		rand.Read(noise)
		m.volume(t, name, string(noise))
	}
	add("goes", 4)
	add("stays", 3)
	m.create(t, at, 1)
	m.Must(&command.DeleteVolume{Name: "goes"})
	add("new", 3)
	for range 2 {
		if last := m.create(t, at, 1); !slices.Equal(m.listed(t, at), []string{last}) {
			t.Fatal("there are", m.listed(t, at))
		}
	}
}

// Nothing is deleted without a lock, so --keep is no advice if not even that fits.
func TestTargetDiskTooFullForALock(t *testing.T) {
	at := Place{Repository: needs.Disk(t, "1m"), Password: "correct horse"}
	m := newMaster(t, "m")
	m.create(t, at, 0)
	if err := os.WriteFile(filepath.Join(at.Repository, "other"), make([]byte, 1<<20), 0o600); !isFull(err) {
		t.Fatal(err)
	}
	_, err := m.Create(t.Context(), at, 1, quiet)
	if text := fmt.Sprint(err); model.CodeOf(err) != model.CodeExhausted || strings.Count(text, "no space left") != 1 || strings.Contains(text, "--keep") {
		t.Error(err)
	}
}

// A disk without inodes is full, too, whether a file or a directory does not fit.
func TestTargetDiskWithoutInodes(t *testing.T) {
	dir, address := needs.Disk(t, "10m,nr_inodes=50"), restictest.SSH(t)
	at := Place{Repository: address[:strings.LastIndex(address, ":")+1] + dir, Password: "correct horse"}
	m := newMaster(t, "m")
	m.create(t, at, 0)
	for i := 0; os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), nil, 0o600) == nil; i++ {
	}
	for free := range 2 {
		if _, err := m.Create(t.Context(), at, 0, quiet); model.CodeOf(err) != model.CodeExhausted {
			t.Errorf("with %d inodes: %v", free, err)
		}
		if err := os.Remove(filepath.Join(dir, fmt.Sprint(free))); err != nil {
			t.Fatal(err)
		}
	}
}

// Damage to the description of one backup, or to its part of the index, leaves the others usable. Nothing is
// deleted until it is repaired as the error says.
func TestDamagedListsStopNoOtherBackup(t *testing.T) {
	program := needs.Tool(t, "restic", "restic")
	for dir, advice := range map[string]string{"snapshots": "delete that file", "index": "restic rebuild-index"} {
		t.Run(dir, func(t *testing.T) {
			at := Place{Repository: t.TempDir(), Password: "correct horse"}
			m, next := newMaster(t, "m"), newMaster(t, "next")
			m.volume(t, "shop", "text")
			m.image(t, "web", "layer")
			m.create(t, at, 0)
			files, _ := filepath.Glob(filepath.Join(at.Repository, dir, "*"))
			if len(files) != 1 || os.WriteFile(files[0], make([]byte, 100), 0) != nil {
				t.Fatal("cannot damage", files)
			}
			var made []string
			for keep := range 2 {
				b, err := m.Create(t.Context(), at, keep, quiet)
				if err == nil || !strings.Contains(err.Error(), b.ID+" was stored") || !strings.Contains(err.Error(), advice) {
					t.Fatal(err)
				}
				made = append(made, b.ID)
			}
			if got := m.listed(t, at); len(got) < 2 || !slices.Equal(got[len(got)-2:], made) {
				t.Errorf("there are %v, want %v", got, made)
			}
			said := ""
			if _, err := m.List(t.Context(), at, func(s string) { said = s }); err != nil || strings.Contains(said, advice) != (dir == "snapshots") {
				t.Errorf("the list says %q, %v", said, err)
			}
			if _, err := next.Restore(t.Context(), at, Selection{ID: made[0]}, quiet); err != nil || next.content(t, "shop") != "text" {
				t.Error("it is not restored:", err)
			}
			repair := exec.Command("rm", files[0])
			if dir == "index" {
				repair = exec.Command(program, "--no-cache", "-r", at.Repository, "rebuild-index")
				repair.Env = append(os.Environ(), "RESTIC_PASSWORD="+at.Password)
			}
			if out, err := repair.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			m.create(t, at, 1)
		})
	}
}

// Old backups go, but never the last one that is complete.
func TestOldBackupsAreDeleted(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	m.volume(t, "shop", "text")
	create := func(keep int, missing ...string) string {
		t.Helper()
		b, err := m.Create(t.Context(), at, keep, quiet)
		if err != nil || !slices.Equal(b.Missing, missing) {
			t.Fatalf("%+v %v", b, err)
		}
		return b.ID
	}
	left := func(want ...string) {
		t.Helper()
		if got := m.listed(t, at); !slices.Equal(got, want) {
			t.Errorf("there are %v, want %v", got, want)
		}
	}
	first, second := create(0), create(0)
	left(first, second)
	third := create(2)
	left(second, third)
	for c := range state.Clusters.All(m.Cluster.Store.Snapshot()) {
		if time.Since(c.BackedUp) > time.Minute {
			t.Errorf("the cluster was backed up at %s", c.BackedUp)
		}
	}
	m.Must(&command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}})
	left(third, create(1, "volumes/away"))
	left(third, create(1, "volumes/away"))
}

// fromTheFuture stores the oldest backup again, as a master does whose clock is far ahead.
func fromTheFuture(t *testing.T, at Place) (*restic.Repository, Backup) {
	t.Helper()
	repo, err := at.open(t.Context(), quiet)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { repo.Close() })
	all, err := repo.Snapshots(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	all[0].Time = all[0].Time.AddDate(1, 0, 0)
	made, err := repo.Commit(t.Context(), all[0])
	if err != nil {
		t.Fatal(err)
	}
	return repo, describe(made)
}

func TestBackupFromTheFutureDisplacesNoNewOne(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	m.create(t, at, 0)
	_, ahead := fromTheFuture(t, at)
	m.Must(&command.RecordBackup{At: ahead.Time})
	last := m.create(t, at, 1)
	if got := m.listed(t, at); !slices.Equal(got, []string{last}) {
		t.Errorf("there are %v, want %s", got, last)
	}
}

// The clock is set back during a backup, or after it.
func TestLastBackupStaysIfItIsFromTheFuture(t *testing.T) {
	for _, during := range []bool{true, false} {
		at := Place{Repository: t.TempDir(), Password: "correct horse"}
		m := newMaster(t, "m")
		m.create(t, at, 0)
		repo, last := fromTheFuture(t, at)
		want := []string{last.ID}
		if during {
			if _, err := m.prune(t.Context(), repo, last.ID, 1, false); err != nil {
				t.Fatal(err)
			}
		} else {
			m.Must(&command.RecordBackup{At: last.Time}, &command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}})
			want = []string{m.create(t, at, 1), last.ID} // the first is not complete
		}
		if got := m.listed(t, at); !slices.Equal(got, want) {
			t.Errorf("during %v: there are %v, want %v", during, got, want)
		}
	}
}

// damage changes the file of a volume on the disk.
func (m *master) damage(t *testing.T, volume string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(m.volumes, volume+"*", "store", "data", "*", "*"))
	if len(files) != 1 {
		t.Fatalf("the data files are %v", files)
	}
	if err := os.WriteFile(files[0], []byte("rust"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestDamagedBackupsReplaceNoIntactOne(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m, next := newMaster(t, "m"), newMaster(t, "next")
	m.volume(t, "shop", "text")
	m.volume(t, "wiki", "text")
	intact := m.create(t, at, 1)
	m.damage(t, "shop")
	m.create(t, at, 1)
	wiki := m.create(t, at, 1)
	m.damage(t, "wiki")
	last := m.create(t, at, 1)
	if got, want := m.listed(t, at), []string{intact, wiki, last}; !slices.Equal(got, want) {
		t.Errorf("there are %v, want %v", got, want)
	}
	if c := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]; !strings.Contains(c.BackupFailed, "damaged files in volumes/shop") {
		t.Errorf("recorded is %q", c.BackupFailed)
	}
	if _, err := next.Restore(t.Context(), at, Selection{}, quiet); model.CodeOf(err) != model.CodeConflict || !strings.Contains(err.Error(), intact) {
		t.Fatalf("without an id: %v", err)
	}
	_, err := m.Restore(t.Context(), at, Selection{Volume: "wiki"}, quiet)
	if err == nil || !strings.Contains(err.Error(), wiki+" --volume wiki") || !strings.Contains(err.Error(), last+" --volume wiki") {
		t.Errorf("the advice is not for one volume: %v", err)
	}
	if out, err := next.Restore(t.Context(), at, Selection{ID: wiki}, quiet); err != nil || !slices.Equal(out.Damaged, []string{"volumes/shop"}) || next.content(t, "wiki") != "text" {
		t.Errorf("%+v %v", out, err)
	}
}

func TestLastBackupWithoutFlawsStays(t *testing.T) {
	all := []restic.Snapshot{{}, {}, {Tags: []string{damagedTag + "volumes/a"}}, {Tags: []string{damagedTag + "volumes/b"}}}
	if old := obsolete(all, 1); len(old) != 1 {
		t.Errorf("%d are deleted", len(old))
	}
}

func TestIncompleteBackupsKeepTheLastIntactVolume(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	m.Must(&command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}})
	m.volume(t, "shop", "text")
	m.create(t, at, 1)
	intact := m.create(t, at, 1)
	m.damage(t, "shop")
	m.create(t, at, 1)
	last := m.create(t, at, 1)
	if got, want := m.listed(t, at), []string{intact, last}; !slices.Equal(got, want) {
		t.Errorf("there are %v, want %v", got, want)
	}
}

func TestBackupIsNamedIfOldOnesCannotBeDeleted(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	first := m.create(t, at, 1)
	storage, err := at.storage(func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	defer storage.Close()
	reader, err := restic.Open(t.Context(), storage, at.Password)
	if err != nil {
		t.Fatal(err)
	}
	var b Backup
	err = reader.Locked(t.Context(), false, func(ctx context.Context) (err error) {
		b, err = m.Create(ctx, at, 1, quiet)
		return err
	})
	if err == nil || !strings.Contains(err.Error(), b.ID+" was stored, but old ones were not deleted") {
		t.Errorf("the error is %v", err)
	}
	if got, want := m.listed(t, at), []string{first, b.ID}; !slices.Equal(got, want) {
		t.Errorf("there are %v, want %v", got, want)
	}
}

func TestLockIsDescribed(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	m.create(t, at, 0)
	other, err := at.open(t.Context(), func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	if err := other.Locked(t.Context(), false, func(ctx context.Context) error { _, err := m.Create(ctx, at, 2, quiet); return err }); err != nil {
		t.Errorf("with nothing to delete: %v", err)
	}
	host, _ := os.Hostname()
	for exclusive, purpose := range map[bool]string{false: "make", true: "delete"} {
		err := other.Locked(t.Context(), exclusive, func(ctx context.Context) error { _, err := m.Create(ctx, at, 1, quiet); return err })
		for _, want := range []string{fmt.Sprintf("process %d on %s, to %s", os.Getpid(), host, purpose), "expires in", "restic unlock"} {
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%q is not in: %v", want, err)
			}
		}
	}
}

// listed returns the ids of the backups in a repository.
func (m *master) listed(t *testing.T, at Place) (ids []string) {
	t.Helper()
	all, err := m.List(t.Context(), at, quiet)
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range all {
		ids = append(ids, b.ID)
	}
	return ids
}

func (m *master) create(t *testing.T, at Place, keep int) string {
	t.Helper()
	b, err := m.Create(t.Context(), at, keep, quiet)
	if err != nil {
		t.Fatal(err)
	}
	return b.ID
}

// A restored cluster may be a trial beside the original. It has the same apps, and often the same name.
func TestClustersShareARepository(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	original, trial, next := newMaster(t, "m"), newMaster(t, "m"), newMaster(t, "m")
	original.volume(t, "shop", "text")
	theirs := original.create(t, at, 1)
	if _, err := trial.Restore(t.Context(), at, Selection{}, quiet); err != nil {
		t.Fatal(err)
	}
	trial.content(t, "shop")
	trial.create(t, at, 1)
	own := trial.create(t, at, 1)
	if got := trial.listed(t, at); !slices.Equal(got, []string{theirs, own}) {
		t.Errorf("there are %v, want %s and %s", got, theirs, own)
	}
	_, err := next.Restore(t.Context(), at, Selection{}, quiet)
	if model.CodeOf(err) != model.CodeConflict || !strings.Contains(err.Error(), theirs) || !strings.Contains(err.Error(), own) {
		t.Fatalf("without an id: %v", err)
	}
	if _, err := next.Restore(t.Context(), at, Selection{ID: theirs}, quiet); err != nil || next.content(t, "shop") != "text" {
		t.Error(err)
	}
}

// What the user has stored with restic is neither deleted nor taken for a backup of a cluster.
func TestRepositoryOfRestic(t *testing.T) {
	program := needs.Tool(t, "restic", "restic")
	at, home := Place{Repository: t.TempDir(), Password: "correct horse"}, t.TempDir()
	run := func(args ...string) string {
		t.Helper()
		cmd := exec.Command(program, append([]string{"--no-cache", "-q", "-r", at.Repository}, args...)...)
		cmd.Env = append(os.Environ(), "RESTIC_PASSWORD="+at.Password)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("restic %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	photo := filepath.Join(home, "photo")
	if err := os.WriteFile(photo, []byte("a cat"), 0o600); err != nil {
		t.Fatal(err)
	}
	m := newMaster(t, "m")
	m.create(t, at, 1)
	run("backup", "--host", "m", home)
	own := m.create(t, at, 1)
	run("check", "--read-data")
	if got := run("dump", "--path", home, "latest", photo); got != "a cat" {
		t.Errorf("the photo is %q", got)
	}
	run("backup", "--host", "m", home)
	if got := m.listed(t, at); !slices.Equal(got, []string{own}) {
		t.Errorf("there are %v, want %s", got, own)
	}
	if out, err := newMaster(t, "next").Restore(t.Context(), at, Selection{}, quiet); err != nil || out.ID != own {
		t.Errorf("%+v %v", out, err)
	}
}

func TestFailuresAreRecorded(t *testing.T) {
	at, gone := Place{Repository: t.TempDir(), Password: "correct horse"}, Place{Repository: "/not/mounted", Password: "correct horse"}
	m := newMaster(t, "m")
	try := func(at Place, want string) {
		t.Helper()
		before := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]
		b, err := m.Create(t.Context(), at, 0, quiet)
		c := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]
		if complete := err == nil && len(b.Missing) == 0; complete != c.BackedUp.After(before.BackedUp) || !strings.HasPrefix(c.BackupFailed, want) || want == "" && c.BackupFailed != "" {
			t.Errorf("after %+v, %v: backed up at %s, failed: %q, want %q", b, err, c.BackedUp, c.BackupFailed, want)
		}
	}
	try(gone, "") // the first attempt
	try(at, "")
	try(Place{Repository: "s3:https://me:secret@host/bucket"}, "")
	try(gone, "/not/mounted does not exist")
	try(at, "")
	m.Must(&command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}})
	const lacks = "the last one is not complete: it lacks volumes/away"
	try(at, lacks)

	m = newMaster(t, "new")
	m.Must(&command.PutVolume{Volume: model.Volume{Name: "away", Primary: "gone"}})
	try(at, lacks)
	try(gone, "/not/mounted does not exist")
}

// cutOff loses the connection to the master of a volume.
type cutOff struct {
	Volumes
	err error
}

func (c cutOff) Backup(_ context.Context, _ *model.Volume, w io.Writer) error {
	_, _ = io.WriteString(w, "the beginning")
	return c.err
}

func TestVolumeThatEndsTooEarlyIsMissing(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m := newMaster(t, "m")
	m.volume(t, "shop", "text")
	for _, cut := range []error{io.ErrUnexpectedEOF, io.EOF, io.ErrClosedPipe, syscall.ECONNRESET} {
		m.Volumes = cutOff{err: cut}
		if b, err := m.Create(t.Context(), at, 0, quiet); err == nil && !slices.Equal(b.Missing, []string{"volumes/shop"}) {
			t.Errorf("after %v: %+v", cut, b)
		}
	}
}

func TestBackupWithoutTheKeyOfASecretIsIncomplete(t *testing.T) {
	m := newMaster(t, "m")
	m.secret(t, "pw", "hunter2")
	id := state.Secrets.Get(m.Cluster.Store.Snapshot(), "pw").Key
	if err := os.RemoveAll(m.keys); err != nil {
		t.Fatal(err)
	}
	b, err := m.Create(t.Context(), Place{Repository: t.TempDir(), Password: "correct horse"}, 0, quiet)
	if err != nil || !slices.Equal(b.Missing, []string{"keys/" + id}) {
		t.Errorf("%+v %v", b, err)
	}
}

// A backup that needs damaged data of an earlier one does not count, and the next stores that again.
func TestDamageInTheRepositoryIsMended(t *testing.T) {
	program := needs.Tool(t, "restic", "restic")
	for name, damage := range map[string]func(path string, size int64) error{
		"missing": func(path string, _ int64) error { return os.Remove(path) },
		"changed": func(path string, size int64) error { return os.WriteFile(path, make([]byte, size), 0) },
	} {
		t.Run(name, func(t *testing.T) {
			at := Place{Repository: t.TempDir(), Password: "correct horse"}
			m, next := newMaster(t, "m"), newMaster(t, "next")
			noise := make([]byte, 4<<20)
			rand.Read(noise)
			m.volume(t, "shop", string(noise))
			m.image(t, "web", "layer")
			first := m.create(t, at, 0)
			m.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "so that", Value: []byte("only the first has its state")}}})
			packs, _ := filepath.Glob(filepath.Join(at.Repository, "data", "*", "*"))
			for _, path := range packs {
				if info, err := os.Stat(path); err != nil || info.Size() > 1<<20 && damage(path, info.Size()) != nil {
					t.Fatal("cannot damage", path)
				}
			}
			if _, err := m.Create(t.Context(), at, 1, quiet); model.CodeOf(err) != model.CodeInvalid {
				t.Fatal(err)
			}
			if got := m.listed(t, at); !slices.Equal(got, []string{first}) {
				t.Errorf("there are %v, want %s", got, first)
			}
			m.create(t, at, 0)
			repo, err := at.open(t.Context(), func(string) {})
			if err != nil || repo.Prune(t.Context(), nil) != nil {
				t.Error("nothing can be deleted while a backup needs the damaged pack:", err)
			}
			m.create(t, at, 1)
			if _, err := next.Restore(t.Context(), at, Selection{}, quiet); err != nil || next.content(t, "shop") != string(noise) {
				t.Error("it is not restored:", err)
			}
			check := exec.Command(program, "--no-cache", "-r", at.Repository, "check", "--read-data")
			check.Env = append(os.Environ(), "RESTIC_PASSWORD="+at.Password)
			if out, err := check.CombinedOutput(); err != nil {
				t.Errorf("restic: %v\n%s", err, out)
			}
			if marks, _ := os.ReadDir(filepath.Join(at.Repository, "damaged")); len(marks) > 0 {
				t.Error("left:", marks)
			}
		})
	}
}

func TestBackupAfterOneThatIsGoneAsAWhole(t *testing.T) {
	at, m := Place{Repository: t.TempDir(), Password: "correct horse"}, newMaster(t, "m")
	m.create(t, at, 0)
	if err := os.RemoveAll(filepath.Join(at.Repository, "data")); err != nil {
		t.Fatal(err)
	}
	m.create(t, at, 1)
}

func TestFullMasterIsNoFullRepository(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	lost, next := newMaster(t, "lost"), newMaster(t, "next")
	lost.volume(t, "shop", "first")
	lost.create(t, at, 0)
	if err := errors.Join(os.Rename(next.volumes, next.volumes+".old"), os.Symlink(needs.Disk(t, "1g,nr_inodes=4"), next.volumes)); err != nil {
		t.Fatal(err)
	}
	_, whole := next.Restore(t.Context(), at, Selection{}, func(string) {})
	_, one := next.Restore(t.Context(), at, Selection{Volume: "shop"}, func(string) {})
	for _, err := range []error{whole, one} {
		if err == nil || !strings.Contains(err.Error(), "the disk of this master") {
			t.Error(err)
		}
	}
}

func TestDirectoryThatHangsCanBeInterrupted(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	config := filepath.Join(at.Repository, "config")
	if err := syscall.Mkfifo(config, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { _, err := at.open(ctx, func(string) {}); ended <- err }()
	silent, err := os.OpenFile(config, os.O_WRONLY, 0) // waits for the reader
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	cancel()
	select {
	case <-ended:
	case <-time.After(10 * time.Second):
		t.Error("it still waits")
	}
}

func TestBucketWithAPrivateCA(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	own := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	for ca, want := range map[string]string{"": "set AWS_CA_BUNDLE", "noise": "no certificate", "a key": "name the certificate", own: "404 is not one of S3"} {
		at := Place{Repository: "s3:" + server.URL + "/bucket", S3: &restic.S3Keys{ID: "a", Secret: "b", Region: "x", CA: ca}}
		if _, err := at.open(t.Context(), func(string) {}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestAdviceForPlacesThatDoNotWork(t *testing.T) {
	address, file := restictest.SSH(t), filepath.Join(t.TempDir(), "file")
	login, dir, _ := strings.Cut(strings.TrimPrefix(address, "sftp:"), ":")
	ssh, err := exec.LookPath("ssh")
	if err := errors.Join(err, os.WriteFile(file, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	advises := func(repository, want string) {
		t.Helper()
		if _, err := newMaster(t, "m").Create(t.Context(), Place{Repository: repository, Password: "correct horse"}, 0, quiet); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", repository, err, want)
		}
	}
	advises(file, "is mounted")
	advises("sftp://"+login+dir, "begins in the user's home")
	advises("sftp:"+login+":~/backup", "~ is not")
	advises("sftp:"+login+":2222:"+dir, "HOST:PORT//")
	advises("sftp:me@[::1]:"+dir, "HOST:PORT//")

	wrapper := filepath.Join(t.TempDir(), "ssh")
	t.Setenv("PATH", filepath.Dir(wrapper)+":"+os.Getenv("PATH"))
	for _, script := range []string{
		"echo banner >&2; echo from .bashrc; exec " + ssh + ` "$@"`,
		"exec " + ssh + " -o BatchMode=yes -s " + login + " unknown",
	} {
		if err := os.WriteFile(wrapper, []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		advises(address, "enable SFTP")
	}
}

func TestAdviceForAnAccountThatMayNotDelete(t *testing.T) {
	m, at := newMaster(t, "m"), Place{Repository: restictest.SSH(t, "-P", "remove"), Password: "correct horse"}
	if _, err := m.Create(t.Context(), at, 1, quiet); err != nil {
		t.Fatal(err)
	}
	if b, err := m.Create(t.Context(), at, 1, quiet); b.ID == "" || !strings.Contains(fmt.Sprint(err), "--keep 0") {
		t.Errorf("backup %q beyond the limit: %v", b.ID, err)
	}
	if _, err := m.Create(t.Context(), at, 0, quiet); err != nil {
		t.Error("as advised:", err)
	}
}

// Nobody is there to repeat a scheduled backup, while somebody who has mistyped an address should not wait.
func TestOnlyAnExistingRepositoryIsWaitedFor(t *testing.T) {
	for _, existing := range []bool{false, true} {
		var asked atomic.Int32
		server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			if asked.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
		}))
		defer server.Close()
		s, err := Place{Repository: "s3:" + server.URL + "/bucket", S3: &restic.S3Keys{ID: "a", Secret: "b", Region: "x"}, Existing: existing}.storage(quiet)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if err := s.Save(t.Context(), "x", nil); (err == nil) != existing {
			t.Errorf("existing %t: %v", existing, err)
		}
	}
}

// Errors end up in journals and in the mails of cron.
func TestPasswordInAnAddressIsNotRepeated(t *testing.T) {
	for _, address := range []string{"sftp://me:hunter2@host/b", "sftp:me:hunter2@host:/b", "s3:https://id:hunter2@host/b"} {
		if _, err := (Place{Repository: address}).storage(quiet); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Error(err)
		}
	}
}

// The advice to log in does not help with a server that has let us in.
func TestRefusalOfAServerHasAdvice(t *testing.T) {
	login, _, _ := strings.Cut(restictest.SSH(t), "/")
	disk := needs.Disk(t, "1m")
	if err := syscall.Mount("", disk, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	m := newMaster(t, "m")
	for address, want := range map[string]string{login + disk: "read-only", restictest.S3(t): "expired"} {
		at := Place{Repository: address, Password: "correct horse", S3: &restic.S3Keys{ID: restictest.S3ID, Secret: "wrong"}}
		if _, err := m.Create(t.Context(), at, 0, quiet); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

// The advice to see whether it runs does not help with a server that answers.
func TestInternalErrorOfABucketHasAdvice(t *testing.T) {
	failed := fmt.Errorf("save a pack: %w", minio.ErrorResponse{StatusCode: 500, Code: "InternalError", Message: "Internal Error"})
	if err := (Place{Repository: "s3:host/bucket"}).explain(failed); !strings.Contains(err.Error(), "quota") {
		t.Error(err)
	}
}

// unreplicated has the images of a master that reaches no other.
type unreplicated struct{ registry.Blobs }

func (unreplicated) Replicate(context.Context, ref.Digest) (blob.Info, error) {
	return blob.Info{}, blob.ErrUnavailable
}

func TestMissingMastersAreNoFaultOfTheRepository(t *testing.T) {
	at := Place{Repository: t.TempDir(), Password: "correct horse"}
	m, next := newMaster(t, "m"), newMaster(t, "next")
	m.image(t, "web", "layer")
	m.create(t, at, 0)
	next.Images = unreplicated{next.Images}
	_, filled := next.Restore(t.Context(), at, Selection{}, quiet)
	m.Service.Sync = func(context.Context) error { return raft.ErrNoLeader }
	_, created := m.Create(t.Context(), at, 0, quiet)
	_, restored := m.Restore(t.Context(), at, Selection{Volume: "data"}, quiet)
	for _, err := range []error{filled, created, restored} {
		if said := fmt.Sprint(err); strings.Contains(said, at.Repository) || !strings.Contains(said, "masters") {
			t.Error(said)
		}
	}
}

// A backup by hand ends the doctor's warning about the schedule, however its repository is written.
func TestScheduledRepositoryIsRecognized(t *testing.T) {
	m, dir := newMaster(t, "m"), t.TempDir()
	m.Must(&command.ExpectBackups{Every: model.Duration(time.Hour), Where: dir})
	m.create(t, Place{Repository: dir + "/", Password: "correct horse"}, 0)
	if c := slices.Collect(state.Clusters.All(m.Cluster.Store.Snapshot()))[0]; c.Scheduled.At.IsZero() {
		t.Errorf("%+v", c.Scheduled)
	}
}
