package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/archive"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/state"

	"github.com/spf13/cobra"
)

// snapshotTimeout limits an upload or download of a snapshot.
const snapshotTimeout = 5 * time.Minute

func (a *app) snapshotCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "snapshot", Short: "Save, inspect and restore the cluster's state",
		Long: `Save, inspect and restore the cluster's state: apps, releases, keys, tokens,
services and the image index, but not the content of images and volumes. Masters
also save a snapshot every six hours, in the directory "snapshots" of their data
directory.

A snapshot contains the values of the key-value store and hashes of tokens: protect
it accordingly. Secrets are encrypted in it. To restore them, masters need the seal
key of that time, which is in pki/keys of their data directories, not in snapshots.`}
	cmd.AddCommand(a.snapshotSaveCmd(), a.snapshotInspectCmd(), a.snapshotRestoreCmd())
	return cmd
}

func (a *app) snapshotSaveCmd() *cobra.Command {
	return &cobra.Command{Use: "save FILE", Short: "Save the current state", Args: cobra.ExactArgs(1),
		Example: "  appliance snapshot save cluster.snapshot",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), snapshotTimeout)
			defer cancel()
			body, err := c.Stream(ctx, "/snapshot")
			if err != nil {
				return err
			}
			defer body.Close()
			h, err := receive(args[0], body)
			if err != nil {
				return err
			}
			return a.show(h, func(p *ui.Printer) {
				p.Line("saved the state at index %d in %s", h.Index, args[0])
				if n := h.Tables[state.Secrets.Name]; n > 0 {
					p.Line("%s in it can be decrypted only with the masters' key %s", ui.Count(n, "secret"), strings.Join(a.sealKeys(args[0]), ", "))
				}
			})
		}}
}

// sealKeys returns the ids of the keys with which the secrets in a file are encrypted.
func (a *app) sealKeys(path string) []string {
	file, size, err := openSnapshot(path)
	if err != nil {
		return nil
	}
	defer file.Close()
	_, store, err := archive.Load(file, size)
	if err != nil {
		return nil
	}
	return sealKeysOf(store)
}

func sealKeysOf(store *state.Store) []string {
	ids := map[string]bool{}
	for s := range state.Secrets.All(store.Snapshot()) {
		ids[s.Key] = true
	}
	return slices.Sorted(maps.Keys(ids))
}

// receive writes a snapshot to path, which it replaces only with a complete one.
func receive(path string, body io.Reader) (archive.Header, error) {
	tmp := path + ".tmp"
	file, err := os.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return archive.Header{}, unwritable(path, err)
	}
	defer os.Remove(tmp) // gone after the rename
	defer file.Close()
	size, err := io.Copy(file, body)
	if err != nil {
		return archive.Header{}, unwritable(path, err)
	}
	h, err := archive.Verify(file, size)
	if err != nil {
		return h, model.Errorf(model.CodeUnavailable, "the snapshot was not received completely").Because("%v", err).Try("try again, or another node with --address")
	}
	if err = file.Sync(); err == nil { // some file systems say only here that they are full
		err = os.Rename(tmp, path)
	}
	if err == nil {
		err = durable.WithoutDirSync(durable.SyncDir(filepath.Dir(path)))
	}
	if err != nil {
		return h, unwritable(path, err)
	}
	return h, nil
}

func unwritable(path string, err error) error {
	return model.Errorf(model.CodeInvalid, "the snapshot cannot be written to %s", path).Because("%v", err).Try("use another file")
}

func (a *app) snapshotInspectCmd() *cobra.Command {
	return &cobra.Command{Use: "inspect FILE", Short: "Check a snapshot and show what is in it, without a cluster", Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			file, size, err := openSnapshot(args[0])
			if err != nil {
				return err
			}
			defer file.Close()
			h, store, err := archive.Load(file, size)
			if err != nil {
				return inFile(args[0], err)
			}
			return a.show(h, func(p *ui.Printer) {
				p.Row("cluster", fmt.Sprintf("%s (%s)", ui.Or(h.Name), h.Cluster))
				p.Row("index", h.Index)
				p.Row("term", h.Term)
				p.Row("time", h.Time.Local().Format(time.DateTime))
				p.Row("version", ui.Or(h.Version))
				p.Row("bytes", size)
				if keys := sealKeysOf(store); len(keys) > 0 {
					p.Row("encrypted with", strings.Join(keys, ", "))
				}
				p.Line("")
				p.Row("TABLE", "ROWS")
				for _, t := range slices.Sorted(maps.Keys(h.Tables)) {
					if h.Tables[t] > 0 {
						p.Row(t, h.Tables[t])
					}
				}
			})
		}}
}

// inFile adds the name of the file to err.
func inFile(path string, err error) error {
	var e *model.Error
	if !errors.As(err, &e) {
		return fmt.Errorf("%s: %w", path, err)
	}
	named := *e
	named.What = e.What + ": " + path
	return &named
}

func openSnapshot(path string) (*os.File, int64, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, 0, model.Errorf(model.CodeNotFound, "the snapshot %s cannot be read", path).Because("%v", err)
	}
	info, err := file.Stat()
	if err != nil {
		file.Close()
		return nil, 0, err
	}
	return file, info.Size(), nil
}

func (a *app) snapshotRestoreCmd() *cobra.Command {
	var risk string
	cmd := &cobra.Command{Use: "restore FILE", Short: "Replace the state of the whole cluster with a snapshot", Args: cobra.ExactArgs(1),
		Long: `Replace the state of the whole cluster with a snapshot of it, on all nodes or none.
All changes since the snapshot are lost: tasks that it does not contain are stopped,
and missing ones are started. Nodes, join and API tokens, the locations of volumes,
events and the audit log are kept. Scale databases to 0 first if another app reads their
volume on the same machine: while one stops, its successor could write, too.

If all masters of a cluster are lost, create a new cluster (appliance init) and
restore the newest snapshot there with --accept-risk=other-cluster, before you
deploy anything. This restores apps, environments, keys, API tokens, secrets and
the image index; the new cluster keeps its own identity, CA and nodes. Afterwards:

  - the machines of the lost cluster have to leave it and join the new one
  - images have to be pushed again, and volumes are empty
  - sessions and their locks have ended
  - secrets can be decrypted only with the seal key of that time`,
		Example: "  appliance snapshot restore cluster.snapshot --accept-risk=replace-state\n" +
			"  appliance snapshot restore lost.snapshot --accept-risk=other-cluster",
		RunE: func(cmd *cobra.Command, args []string) error {
			file, size, err := openSnapshot(args[0])
			if err != nil {
				return err
			}
			defer file.Close()
			if _, err := archive.Verify(file, size); err != nil {
				return inFile(args[0], err)
			}
			if risk != api.RiskReplaceState && risk != api.RiskOtherCluster {
				return model.Errorf(model.CodeInvalid, "a restore replaces the state of the whole cluster").
					Because("all changes since the snapshot are lost").Try("to confirm: --accept-risk=%s", api.RiskReplaceState)
			}
			c, err := a.client()
			if err != nil {
				return err
			}
			var out api.RestoredSnapshot
			if err := c.upload(cmd.Context(), "/snapshot/restore?accept-risk="+risk, io.NewSectionReader(file, 0, size), &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) {
				if risk == api.RiskOtherCluster {
					printAdopted(p, out)
					return
				}
				p.Line("restored the state of %s (index %d, now %d)", out.Header.Time.Local().Format(time.DateTime), out.Header.Index, out.Index)
				printSealedWith(p, out.SealedWith, "an older master")
				if len(out.Volumes) > 0 {
					p.Line("these volumes were deleted since then, so their apps get empty ones: %s", strings.Join(out.Volumes, ", "))
				}
			})
		}}
	cmd.Flags().StringVar(&risk, "accept-risk", "", `"replace-state" accepts the loss of all changes since the snapshot; "other-cluster" restores the snapshot of a lost cluster into a new one`)
	return cmd
}

// printAdopted says what remains to be done after restoring a lost cluster.
func printAdopted(p *ui.Printer, r api.RestoredSnapshot) {
	p.Line("this cluster now has the state of %s at %s (index %d there, now %d)", ui.Or(r.Header.Name), r.Header.Time.Local().Format(time.DateTime), r.Header.Index, r.Index)
	p.Line("its machines are not part of this cluster: on each run appliance leave --accept-risk=lose-local-data, then appliance join")
	printSealedWith(p, r.SealedWith, "a lost master")
	printNotRestored(p, r.VIP, r.Header.Tables[state.APITokens.Name])
	if len(r.Volumes) > 0 {
		p.Line("these volumes are empty, because their data was on the lost masters: %s", strings.Join(r.Volumes, ", "))
	}
	if r.Header.Tables[state.Tags.Name] > 0 {
		p.Line("images have to be pushed again: the snapshot has only their index")
	}
}

// printSealedWith names the keys that restored secrets lack, and who has them.
func printSealedWith(p *ui.Printer, keys []string, holder string) {
	if len(keys) > 0 {
		p.Line("secrets encrypted with %s cannot be decrypted: copy %s from %s's data directory to pki/keys of each master here, or set them again",
			strings.Join(keys, ", "), "pki/keys/"+strings.Join(keys, ".key, pki/keys/")+".key", holder)
	}
}

// printNotRestored says what visitors and clients of a lost cluster still need.
func printNotRestored(p *ui.Printer, vip string, tokens int) {
	if vip != "" {
		p.Line("this cluster has no virtual address; if the other one is off, take its: appliance set --vip %s", vip)
	}
	if tokens > 0 {
		p.Line("restored API tokens name the other cluster's CA, so clients refuse HTTPS with them; make new ones: appliance token create --name NAME")
	}
}

// upload posts a file and reads the response into out.
func (c *Client) upload(ctx context.Context, path string, file io.Reader, out any) error {
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	transport := c.http.Transport.(*http.Transport).Clone()
	transport.ResponseHeaderTimeout = 0 // the node answers when it has stored all
	defer transport.CloseIdleConnections()
	patient := &Client{base: c.base, token: c.token, addr: c.addr, lab: c.lab, http: &http.Client{Transport: transport}}
	resp, err := patient.do(ctx, http.MethodPost, path, file)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(out)
}
