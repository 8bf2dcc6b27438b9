// Package config has a node's own settings: the file that init and join write,
// the paths of all other files in the data directory, and the node's address.
package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"appliance/raft"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/wire"
)

// Default directories. Only tests use others, because the command line looks
// there.
const (
	DefaultData = "/var/lib/appliance"
	DefaultRun  = "/run/appliance"
)

// Config is a node's own settings. init or join writes it, and `appliance set`
// changes it. Settings of the cluster are in the log.
type Config struct {
	ID         string            `json:"id"`
	Name       string            `json:"name"`
	Role       model.Role        `json:"role"`
	Apps       bool              `json:"apps,omitempty"` // a master that runs apps, too; agents always do
	Advertise  string            `json:"advertise"`      // IP address for other nodes
	Attributes map[string]string `json:"attributes,omitempty"`
	Masters    []string          `json:"masters"` // host:port at the time of the join; the log has the current ones
	Runtime    string            `json:"runtime,omitempty"`
	Ingress    bool              `json:"ingress"`             // serve visitors; the state decides, see model.Node
	NoHTTPS    bool              `json:"noHTTPS,omitempty"`   // leave port 443 to other programs; stored as httpsOffFile
	VIP        string            `json:"vip,omitempty"`       // the virtual address that this node may hold
	Interface  string            `json:"interface,omitempty"` // for the VIP; empty: that of Advertise
	DNS53      bool              `json:"dns53"`               // answer on port 53 too, if it is free
	CPUs       float64           `json:"cpus,omitempty"`      // available to tasks; 0: all of the machine's
	MemoryMB   float64           `json:"memoryMB,omitempty"`
	Domain     string            `json:"domain,omitempty"`

	// PartFrom is the number of nodes from which an agent holds only a part of the cluster's state; 0: the default. It is
	// stored as partFile.
	PartFrom int `json:"-"`

	// Data and Run are the directories; they are set by the caller, not stored.
	Data string `json:"-"`
	Run  string `json:"-"`

	link string // the interface of a detected address
}

// File is the name of the configuration in the data directory. Releases refuse fields
// that they do not know, so what is new is stored in files of its own: a node must be able
// to go back to the previous release.
const File = "config.json"

// httpsOffFile exists if Config.NoHTTPS is set.
const httpsOffFile = "https.off"

// partFile has the number of Config.PartFrom. Nobody but tests needs to write it.
const partFile = "part.from"

// Load reads the configuration below data. On a machine without one, the error
// says how to join a cluster.
func Load(data, run string) (Config, error) {
	var c Config
	raw, err := readConfig(data)
	if errors.Is(err, fs.ErrNotExist) {
		return c, model.Errorf(model.CodeNotFound, "this machine is not part of a cluster").
			Because("%s has no %s", data, File).Try("run appliance init for a new cluster, or appliance join to join one")
	}
	if err != nil {
		return c, err
	}
	c, err = parseConfig(raw)
	if err != nil {
		return c, model.Errorf(model.CodeInvalid, "%s is not valid", filepath.Join(data, File)).Because("%v", err).
			Try("undo what was changed in it by hand, or start over: appliance leave --accept-risk=lose-local-data")
	}
	c.Data, c.Run = data, run
	if _, err := os.Stat(c.Dir(httpsOffFile)); err == nil {
		c.NoHTTPS = true
	}
	if raw, err := os.ReadFile(c.Dir(partFile)); err == nil {
		if c.PartFrom, err = strconv.Atoi(strings.TrimSpace(string(raw))); err != nil {
			return c, model.Errorf(model.CodeInvalid, "%s has no number of nodes", c.Dir(partFile)).Because("%v", err).Try("write one, or delete the file")
		}
	}
	return c, nil
}

func parseConfig(raw []byte) (c Config, err error) {
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&c); err != nil {
		return c, err
	}
	if ip := net.ParseIP(c.Advertise); ip != nil {
		c.Advertise = ip.String() // others compare it: the user may have written ::ffff:192.0.2.1
	}
	return c, c.complete()
}

// readConfig reads the file and compares it with its second copy. An invalid
// file is replaced by the copy. A valid one that differs may have been changed
// on purpose, so the operator must decide.
func readConfig(data string) ([]byte, error) {
	path, second, aside := Config{Data: data}.Twice(File)
	raw, err := os.ReadFile(path)
	if err == nil {
		body, copyErr := durable.ReadSealed(second)
		_, parseErr := parseConfig(raw)
		switch {
		case parseErr != nil && copyErr != nil:
			return raw, nil // the caller reports the error
		case parseErr == nil && copyErr == nil && !bytes.Equal(raw, body):
			return nil, model.Errorf(model.CodeInvalid, "%s has changed since appliance wrote it", path).Because("it is damaged or was changed by hand").
				Try("to keep the change: rm %s; to undo it: rm %s, which the next start replaces by its second copy", second, path)
		}
	}
	return durable.ReadTwice(path, second, aside, nil)
}

// Twice returns the paths of a small file and its second copy, and where a
// damaged one is moved.
func (c Config) Twice(name string) (path, second, aside string) {
	return c.Dir(name), filepath.Join(c.Dir(secondCopyDir), name), c.Dir(DamagedDir)
}

// RunsApps reports whether the node runs apps.
func (c Config) RunsApps() bool { return c.Role == model.RoleAgent || c.Apps }

// MasterAndAgent is the role of a master that runs apps, too, as users write it.
const MasterAndAgent = "master,agent"

// SetRole sets the role from what a user wrote: master, agent or both.
func (c *Config) SetRole(s string) error {
	switch s {
	case string(model.RoleMaster), string(model.RoleAgent):
		c.Role, c.Apps = model.Role(s), false
	case MasterAndAgent, "agent,master":
		c.Role, c.Apps = model.RoleMaster, true
	default:
		return model.Errorf(model.CodeInvalid, "%q is not a role", s).Try("choose master, agent or " + MasterAndAgent)
	}
	return nil
}

// complete checks a stored configuration.
func (c Config) complete() error {
	if c.ID == "" || c.Role != model.RoleMaster && c.Role != model.RoleAgent {
		return fmt.Errorf("id %q, role %q: a node needs an id, and must be a master or an agent", c.ID, c.Role)
	}
	return c.Validate()
}

// Save writes the configuration durably.
func (c Config) Save() error {
	if err := c.saveHTTPS(); err != nil {
		return err
	}
	c.NoHTTPS = false
	raw, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	if c.link != "" {
		if err := durable.Write(c.Dir(foundFile), []byte(c.link)); err != nil {
			return err
		}
	}
	path, second, _ := c.Twice(File)
	return durable.WriteTwice(path, second, append(raw, '\n'))
}

func (c Config) saveHTTPS() error {
	if c.NoHTTPS {
		return durable.Write(c.Dir(httpsOffFile), nil)
	}
	if err := os.Remove(c.Dir(httpsOffFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// PKI returns the directory of the node's keys and certificates.
func (c Config) PKI() pki.Dir { return pki.Dir(filepath.Join(c.Data, "pki")) }

// Dir returns the path of a file or directory in the data directory.
func (c Config) Dir(name string) string { return filepath.Join(c.Data, name) }

// Raft returns the configuration of a master's log.
func (c Config) Raft(replica *raft.Replica, log *slog.Logger) raft.Config {
	return raft.Config{ID: c.ID, Addr: c.Addr(), Dir: c.Dir(raftDir), Copies: c.Dir(secondCopyDir), Aside: c.Dir(DamagedDir), Replica: replica, Log: log}
}

// Addr is where other nodes connect to this one.
func (c Config) Addr() string { return net.JoinHostPort(c.Advertise, strconv.Itoa(wire.Port)) }

// Alone reports whether the node has a loopback address, as on a laptop: no other can join it.
func (c Config) Alone() bool { return net.ParseIP(c.Advertise).IsLoopback() }

// Validate checks the settings that a user may choose.
func (c Config) Validate() error {
	switch {
	case !validName(c.Name):
		return model.Errorf(model.CodeInvalid, "%q cannot be a node name", c.Name).Because("it is also a DNS label").
			Try("use letters, digits and dashes with --name")
	case net.ParseIP(c.Advertise) == nil:
		return model.Errorf(model.CodeInvalid, "%q is not an IP address", c.Advertise).Try("give this machine's IP address with --advertise")
	case net.ParseIP(c.Advertise).IsUnspecified():
		return model.Errorf(model.CodeInvalid, "%s is not an address that other nodes can reach", c.Advertise).Try("give this machine's own IP address with --advertise")
	case c.VIP != "" && net.ParseIP(c.VIP) == nil:
		return model.Errorf(model.CodeInvalid, "%q is not an IP address", c.VIP).Try("give a free IP address of the same network with --vip")
	}
	return nil
}

func validName(s string) bool {
	if s == "" || len(s) > 63 || s[0] == '-' || s[len(s)-1] == '-' {
		return false
	}
	for _, r := range s {
		if !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-') {
			return false
		}
	}
	return true
}

// NeedRoot fails unless the process runs as root.
func NeedRoot() error {
	if os.Geteuid() != 0 {
		return model.Errorf(model.CodeDenied, "only root can make this machine a node").
			Because("it starts containers and serves port 80").Try("run it with sudo")
	}
	return nil
}

// Unclaimed returns an error if this machine is part of a cluster.
func (c Config) Unclaimed() error {
	if _, err := os.Stat(filepath.Join(c.Data, File)); err == nil {
		return model.Errorf(model.CodeConflict, "this machine is already part of a cluster").
			Because("%s has a %s", c.Data, File).Try("to remove it from that cluster: appliance leave --accept-risk=lose-local-data")
	}
	return nil
}

// Claim creates the directories of a machine that is not part of a cluster yet.
// It fails without root, and if the machine is part of one.
func (c Config) Claim() error {
	if err := NeedRoot(); err != nil {
		return err
	}
	if err := c.Unclaimed(); err != nil {
		return err
	}
	if err := os.MkdirAll(c.Data, 0o700); err != nil {
		return err
	}
	return checkSpace(c.Data)
}

// Detect fills in the host name and address if the user gave none: the address from which this machine reaches the
// given master, or the internet if that is empty.
func (c *Config) Detect(master string) error {
	if c.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return err
		}
		c.Name, _, _ = strings.Cut(host, ".") // many servers have their domain as host name
	}
	if c.Advertise == "" {
		addr, link, err := source(master, c.VIP)
		if err != nil {
			return model.Errorf(model.CodeInvalid, "cannot detect this machine's address").Because("%v", err).Try("give it with --advertise")
		}
		c.Advertise, c.link = addr, link
	}
	return nil
}

// minFree is the free disk space below which a node does not start, in bytes:
// the log and the state need it.
const minFree = 64 << 20
