package compose

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"appliance/raft/model"

	"github.com/compose-spec/compose-go/v2/types"
)

// storage converts volumes, tmpfs, secrets and configs. It returns the paths of this machine
// that are mounted, and may be made.
func (c *converter) storage(s *types.ServiceConfig, spec *model.AppSpec, o *model.ContainerOptions) (directories []string) {
	for _, v := range s.Volumes {
		if options := c.Volumes[v.Source].DriverOpts; v.Type == types.VolumeTypeVolume && options["type"] == "tmpfs" {
			o.Tmpfs = append(o.Tmpfs, c.tmpfs(s, v.Target, options["o"]))
			continue
		}
		if strings.Index(cmp.Or(v.Source, v.Target), ":/") == 1 { // findings/compose-volume-of-one-letter.sh
			c.refuse(s.Name, "mounts %s, whose single letter counts as a drive of Windows: give the volume a longer name", cmp.Or(v.Source, v.Target))
			continue
		}
		v = c.declared(v)
		switch v.Type {
		case types.VolumeTypeVolume:
			if export, ok := c.export(s, v.Source); ok {
				export.Path, export.ReadOnly = v.Target, export.ReadOnly || v.ReadOnly
				spec.Volumes = append(spec.Volumes, export)
				continue
			}
			if v.Source == "" {
				c.anonymous(s, v)
				continue
			}
			mount := model.VolumeMount{Name: c.volumeName(v.Source), Path: v.Target, ReadOnly: v.ReadOnly, Local: c.settings[v.Source].Local}
			if !c.named(v.Source) {
				c.out.Volumes = append(c.out.Volumes, mount.Name)
			}
			if !v.ReadOnly || mount.Local { // whichever service starts first creates a local volume
				mount.Size = c.settings[v.Source].Size
			}
			spec.Volumes = append(spec.Volumes, mount)
		case types.VolumeTypeBind:
			if c.bind(s, v, spec, o) && (v.Bind == nil || bool(v.Bind.CreateHostPath)) {
				directories = append(directories, v.Source)
			}
		case types.VolumeTypeTmpfs:
			o.Tmpfs = append(o.Tmpfs, c.longTmpfs(s, v))
		default:
			c.refuse(s.Name, "mounts a volume of type %s at %s: use a named volume", v.Type, v.Target)
		}
	}
	for _, text := range s.Tmpfs {
		dir, options, _ := strings.Cut(text, ":")
		o.Tmpfs = append(o.Tmpfs, c.tmpfs(s, dir, options))
	}
	for _, f := range s.Secrets {
		c.secret(s, types.FileReferenceConfig(f), o)
	}
	for _, f := range s.Configs {
		c.config(s, types.FileReferenceConfig(f), o)
	}
	for _, f := range o.Files {
		if err := f.CheckPlace(); err != nil {
			c.refuse(s.Name, "cannot have the file %s: %v", f.Path, err)
		}
	}
	mounts := &model.AppSpec{Volumes: spec.Volumes, Container: o}
	for _, at := range mounts.MountPoints() {
		if !path.IsAbs(at) || at == "/" {
			c.refuse(s.Name, "cannot mount anything at %q: write an absolute path below /", at)
		}
	}
	if err := mounts.CheckMounts(); err != nil {
		c.refuse(s.Name, "%v", err)
	}
	return directories
}

// tmpfs converts a tmpfs with mount options.
func (c *converter) tmpfs(s *types.ServiceConfig, dir, options string) model.Tmpfs {
	mount := model.Tmpfs{Path: path.Clean(dir)}
	owned := strings.Contains(options, "id=") // it belongs to root all the same, so its mode would keep the user out
	for option := range strings.SplitSeq(options, ",") {
		var err error
		switch key, value, _ := strings.Cut(option, "="); {
		case key == "size" && !strings.HasSuffix(value, "%"):
			var n types.UnitBytes
			err = n.DecodeMapstructure(value)
			mount.Size = mebibytes(int64(n))
		case key == "mode" && !c.machine.Older && (!owned || strings.HasSuffix(value, "7")):
			var n uint64
			n, err = strconv.ParseUint(value, 8, 12)
			mount.Mode = uint32(n)
		case !slices.Contains(tmpfsOptions, option):
			c.warn(s.Name, "%s has no effect on the tmpfs %s", option, dir)
		}
		if err != nil {
			c.refuse(s.Name, "has a tmpfs %s with %s: %v", dir, option, err)
		}
	}
	return mount
}

// longTmpfs converts a volume of the type tmpfs.
func (c *converter) longTmpfs(s *types.ServiceConfig, v types.ServiceVolumeConfig) model.Tmpfs {
	t := cmp.Or(v.Tmpfs, &types.ServiceVolumeTmpfs{})
	options := fmt.Sprintf("size=%d", max(0, t.Size))
	mode := uint64(t.Mode)
	if meant, err := strconv.ParseUint(fmt.Sprint(mode), 8, 12); err == nil && meant&0o700 == 0o700 && mode&0o700 != 0o700 {
		c.warn(s.Name, "as a decimal number, mode %d would lock even the owner out of the tmpfs %s, so it counts as octal: write %#o", mode, v.Target, meant)
		mode = meant
	}
	if mode != 0 {
		options += fmt.Sprintf(",mode=%o", mode)
	}
	return c.tmpfs(s, v.Target, options)
}

// tmpfsOptions are the options that every tmpfs has anyway.
var tmpfsOptions = []string{"", "rw", "noexec", "nosuid", "nodev"}

// mebibytes rounds a number of bytes up.
func mebibytes(n int64) int { return int((max(0, n) + 1<<20 - 1) >> 20) }

// volumeName returns the name of the cluster volume for one of the file: Compose, too, puts the
// project's name before it, unless it is given.
func (c *converter) volumeName(key string) string {
	if c.named(key) {
		return c.Volumes[key].Name
	}
	return c.out.Name + "-" + key + "-{env}"
}

// named reports whether the file gives the whole name of a volume.
func (c *converter) named(key string) bool {
	v := c.Volumes[key]
	return v.Name != "" && (bool(v.External) || v.Name != c.Name+"_"+key)
}

// readSettings reads the extensions of the volumes.
func (c *converter) readSettings() {
	c.settings = map[string]volumeExtension{}
	for _, key := range slices.Sorted(maps.Keys(c.Volumes)) {
		v := c.Volumes[key]
		if v.Extensions[Extension] == nil {
			continue
		}
		written := slices.ContainsFunc(slices.Collect(maps.Values(c.Services)), func(s types.ServiceConfig) bool {
			return slices.ContainsFunc(s.Volumes, func(m types.ServiceVolumeConfig) bool { return m.Source == key && !m.ReadOnly })
		})
		var ext volumeExtension
		switch err := decode(v.Extensions[Extension], &ext); {
		case err != nil:
			c.refuse("", "%s of the volume %s is not valid: %v; it may have size (in MiB), local and shared", Extension, key, err)
		case (ext.Size != 0 || ext.Local || v.DriverOpts["type"] == "tmpfs") && knownOptions(map[string]any{"type": v.DriverOpts["type"], "o": v.DriverOpts["o"]}):
			c.refuse("", "%s of the volume %s is only for volumes of the cluster, except shared for a directory: remove it, or driver_opts", Extension, key)
		case ext.Size != 0 && !written && !ext.Local:
			c.warn("", "the size of the volume %s has no effect: no service writes to it", key)
		}
		c.settings[key] = ext
	}
}

// dropped warns of what the service mounts and its extension has taken away.
func (c *converter) dropped(s *types.ServiceConfig, before, after *model.AppSpec) {
	kept := after.MountPoints()
	for _, at := range before.MountPoints() {
		if !slices.Contains(kept, at) {
			c.warn(s.Name, "%s is not mounted, because %s replaces all of volumes or container: add it there", at, Extension)
		}
	}
	for _, v := range s.Volumes {
		if _, has := c.settings[v.Source]; has && listsVolumes(s) {
			c.warn(s.Name, "%s of the volume %s has no effect, because that of the service has volumes", Extension, v.Source)
		}
	}
}

// protectOutside does for data outside of the cluster's volumes what the extension has undone or left out without saying
// so: the service stays on the machine to which it writes, and a single instance ends before the next one starts.
// Nothing else keeps a second server away from such data.
func protectOutside(s *types.ServiceConfig, before, after *model.AppSpec) {
	ext, _ := s.Extensions[Extension].(map[string]any)
	upgrade, _ := ext["upgrade"].(map[string]any)
	overlaps := upgrade["minHealth"] != nil && after.Upgrade.MinHealth > 0 || upgrade["maxOver"] != nil && after.Upgrade.MaxOver > 0 ||
		updateConfig(s).Order == "start-first"
	if after.Instances <= 1 && !overlaps && slices.ContainsFunc(after.Volumes, func(m model.VolumeMount) bool { return m.Outside() != "" }) {
		after.Upgrade.MinHealth, after.Upgrade.MaxOver = 0, 0
	}
	placed := slices.ContainsFunc(after.Constraints, func(c model.Constraint) bool {
		return c.Attribute == "hostname" && (after.Instances > 1 || slices.Contains([]string{"IS", "CLUSTER", "LIKE"}, c.Operator))
	})
	if node := before.PinnedTo(); node != "" && !placed && after.DataDirectory() != "" {
		after.Constraints = append(after.Constraints, model.Pin(node))
	}
}

// decimalModes warns of the modes of chmod(1) that are valid as decimal numbers, too. Compose reads them like that.
func (c *converter) decimalModes(s *types.ServiceConfig, spec *model.AppSpec) {
	for _, f := range spec.ContainerOptions().Files {
		if slices.Contains([]uint32{400, 440, 444, 500}, f.Mode) {
			c.warn(s.Name, "mode %d of %s is a decimal number, and means %v: write 0%[1]d", f.Mode, f.Target(), fs.FileMode(f.Mode))
		}
	}
}

// listsVolumes reports whether the extension of a service replaces its volumes.
func listsVolumes(s *types.ServiceConfig) bool {
	ext, _ := s.Extensions[Extension].(map[string]any)
	return ext["volumes"] != nil
}

// external returns the names of the volumes of a spec that the file declares as external.
func (c *converter) external(spec *model.AppSpec) (names []string) {
	for _, m := range spec.Volumes {
		for key, v := range c.Volumes {
			if bool(v.External) && c.volumeName(key) == m.Name {
				names = append(names, m.Name)
			}
		}
	}
	return names
}

// share marks the volumes to which a service must let others write, unless its extension has set them. Jobs do not count
// for a service that stays: they may write beside it, and the cluster goes on keeping a second instance of it away.
func (c *converter) share(s *Service) {
	file := c.Services[s.Name]
	if listsVolumes(&file) {
		return
	}
	overlaps := updateConfig(&file).Order == "start-first"
	scaled := !s.Counted && c.machine.Scaled[s.App]
	for i := range s.Spec.Volumes {
		m := &s.Spec.Volumes[i]
		var wanted *bool
		for _, v := range file.Volumes {
			if v.Target == m.Path {
				wanted = c.settings[v.Source].Shared
			}
		}
		if m.Name == "" || m.ReadOnly {
			m.Shared = m.Outside() != "" && wanted != nil && *wanted
			continue
		}
		others, staying := false, false
		for _, other := range c.out.Services {
			if other.Name != s.Name && slices.ContainsFunc(other.Spec.Volumes, func(o model.VolumeMount) bool { return o.Name == m.Name && !o.ReadOnly }) {
				others, staying = true, staying || c.machine.Older || !other.Spec.Once
			}
		}
		m.Shared = s.Spec.Instances > 1 || staying || others && (s.Spec.Once || overlaps || scaled)
		switch {
		case wanted != nil && *wanted:
			m.Shared = true
		case s.Spec.Once:
		case wanted != nil && m.Shared:
			c.refuse(s.Name, "is not the only writer of the volume at %s, which has shared: false: run one instance at a time, and add :ro where a service only reads", m.Path)
		case staying:
			c.warn(s.Name, "the volume at %s has several writers, so nothing keeps a second instance of a database away from it: add :ro where a service only reads", m.Path)
		}
	}
}

// pinBesideLocalVolumes gives services the node of another with which they share a local volume, if that has one. Otherwise
// the first to start could create the volume on another node.
func (c *converter) pinBesideLocalVolumes() {
	all := c.out.Services
	for changed := true; changed; {
		changed = false
		for i := range all {
			spec := &all[i].Spec
			j := slices.IndexFunc(all, func(o Service) bool { return o.Spec.PinnedTo() != "" && shareLocalVolume(spec, &o.Spec) })
			if j >= 0 && spec.PinnedTo() == "" {
				spec.Constraints, changed = append(spec.Constraints, model.Pin(all[j].Spec.PinnedTo())), true
			}
		}
	}
}

func shareLocalVolume(a, b *model.AppSpec) bool {
	return slices.ContainsFunc(a.Volumes, func(m model.VolumeMount) bool {
		return m.Local && !m.PerInstance() && slices.ContainsFunc(b.Volumes, func(o model.VolumeMount) bool { return o.Name == m.Name })
	})
}

// anonymous warns of a volume without a name. It gets no mount, which would hide the image's files.
func (c *converter) anonymous(s *types.ServiceConfig, v types.ServiceVolumeConfig) {
	dir, outer := path.Clean(v.Target), ""
	for _, other := range s.Volumes {
		if above := path.Clean(other.Target); other.Source != "" && strings.HasPrefix(dir, above+"/") {
			outer = max(outer, above)
		}
	}
	switch {
	case outer != "":
		c.warn(s.Name, "the volume at %s has no effect: it reads and writes there in what is mounted at %s, and does not see the image's files", dir, outer)
	case s.ReadOnly && !v.ReadOnly:
		c.warn(s.Name, "it cannot write to %s, because of read_only: give the volume a name, or make it a tmpfs; both begin empty", dir)
	default:
		c.warn(s.Name, "what it writes to %s is lost with each instance: give the volume a name to keep it", dir)
	}
}

// knownOptions reports whether the options of a volume make it a directory of this machine or of an NFS server, or a
// tmpfs.
func knownOptions(value any) bool {
	options, _ := value.(map[string]any)
	return slices.Contains([]string{"tmpfs", "nfs", "nfs4"}, fmt.Sprint(options["type"])) || slices.Contains(strings.Split(fmt.Sprint(options["o"]), ","), "bind")
}

// declared replaces a named volume whose options make it a directory of this machine by that.
func (c *converter) declared(v types.ServiceVolumeConfig) types.ServiceVolumeConfig {
	options := c.Volumes[v.Source].DriverOpts
	if flags := strings.Split(options["o"], ","); v.Type == types.VolumeTypeVolume && slices.Contains(flags, "bind") {
		v.Type, v.Source, v.ReadOnly = types.VolumeTypeBind, options["device"], v.ReadOnly || slices.Contains(flags, "ro")
		v.Bind = &types.ServiceVolumeBind{} // as with Docker it must exist: its disk may not be mounted
	}
	return v
}

// nfsOptions are mount options that mean what the node does anyway, or do not change what programs see.
var nfsOptions = regexp.MustCompile(`^(|rw|hard|nolock|lock|intr|nosuid|nodev|noexec|noatime|nodiratime|relatime|async|_netdev|nofail|tcp|proto=tcp|port=2049|sec=sys|(nfs)?vers=4(\.[012])?|minorversion=[012]|(timeo|retrans|rsize|wsize|retry)=\d+)$`)

// export returns the mount of a volume whose options name a directory of an NFS server.
func (c *converter) export(s *types.ServiceConfig, volume string) (m model.VolumeMount, ok bool) {
	options := c.Volumes[volume].DriverOpts
	if options["type"] != "nfs" && options["type"] != "nfs4" {
		return m, false
	}
	host, dir, _ := strings.Cut(options["device"], ":/")
	for o := range strings.SplitSeq(options["o"], ",") {
		addr, isAddr := strings.CutPrefix(o, "addr=")
		switch {
		case isAddr:
			host = addr
		case o == "ro":
			m.ReadOnly = true
		case o == "soft" || o == "nfsvers=3" || o == "vers=3":
			c.warn(s.Name, "%s has no effect on the volume %s: it is mounted by NFSv4, and programs wait while its server is away", o, volume)
		case !nfsOptions.MatchString(o):
			c.refuse(s.Name, "mounts the volume %s with the option %s, which is not supported: leave it out", volume, o)
		}
	}
	if strings.Contains(host, ":") && !strings.HasPrefix(host, "[") {
		host = "[" + host + "]"
	}
	m.NFS = host + ":" + path.Clean("/"+dir)
	if _, _, valid := model.ParseExport(m.NFS); !valid {
		c.refuse(s.Name, "mounts the volume %s, whose options name no directory of an NFS server: write o: addr=10.0.0.7 and device: \":/srv/photos\"", volume)
	}
	return m, true
}

// bind mounts a file or directory of this machine. The content of configuration files is deployed with the app, so that
// it can run on any node; that of private files as secrets. For all others it mounts the path itself, and returns true.
func (c *converter) bind(s *types.ServiceConfig, v types.ServiceVolumeConfig, spec *model.AppSpec, o *model.ContainerOptions) bool {
	mount := model.VolumeMount{HostPath: path.Clean(v.Source), Path: v.Target, ReadOnly: v.ReadOnly}
	if path.Base(v.Source) == "docker.sock" {
		c.warn(s.Name, "there is no Docker whose socket it could use")
		return false
	}
	if mount.OfSystem() {
		spec.Volumes = append(spec.Volumes, mount)
		return false
	}
	if v.ReadOnly || c.machine.Node == "" {
		if f, err := c.machine.Read(v.Source); err == nil && (private(f) || utf8.Valid(f.Content)) {
			file := model.ContainerFile{Path: v.Target, Mode: f.Mode}
			file.UID, file.GID = c.owners(s, f)
			if private(f) {
				file.Secret = notInSecretNames.ReplaceAllString(c.out.Name+"-"+c.segments[s.Name]+path.Clean(v.Target), "-")
				c.addSecret(s, "the private file "+v.Target, Secret{file.Secret, f.Content})
			} else {
				file.Content = string(f.Content)
			}
			o.Files = append(o.Files, file)
			if !v.ReadOnly {
				c.warn(s.Name, "it cannot write to %s, which is a copy because this machine runs no apps: add :ro, or use a named volume", v.Target)
			}
			return false
		}
	}
	if c.machine.Node == "" {
		c.refuse(s.Name, "mounts %s of this machine, which runs no apps: use a named volume, or put the files into the image", v.Source)
		return false
	}
	spec.Volumes = append(spec.Volumes, mount)
	if pin := model.Pin(c.machine.Node); !slices.Contains(spec.Constraints, pin) {
		spec.Constraints = append(spec.Constraints, pin)
		if !c.machine.Alone {
			c.warn(s.Name, "runs on %s only, because it mounts directories of it; a named volume can be used from every node", c.machine.Node)
		}
	}
	return true
}

// owners returns the owner and group that a file of this machine keeps, if not everybody may read it. Without them it
// belongs to the service's user if that is a number, else to root. That is better for a user other than root, who is the
// only one in the container, and for a root that may not read the files of others.
func (c *converter) owners(s *types.ServiceConfig, f File) (uid, gid *uint32) {
	if user, _, _ := model.UserIDs(s.User); user != 0 || f.Mode&0o004 != 0 || c.machine.Older {
		return nil, nil
	}
	has := func(list []string, name string) bool {
		return slices.ContainsFunc(list, func(other string) bool { return model.CapabilityName(other) == name })
	}
	name, _, _ := strings.Cut(s.User, ":")
	root := name == "" || name == "0" || name == "root"
	weak := (has(s.CapDrop, model.CapAll) || has(s.CapDrop, "DAC_OVERRIDE")) && !has(s.CapAdd, "DAC_OVERRIDE")
	if f.UID != 0 && !(root && weak) {
		uid = &f.UID
	}
	if f.GID != 0 && f.Mode&0o040 != 0 {
		gid = &f.GID
	}
	return uid, gid
}

// notInSecretNames is what the name of a secret cannot have.
var notInSecretNames = regexp.MustCompile(`[^\w.-]+`)

// private reports whether only the owner of a file may read it, as with a key or a list of passwords. Its content must
// not be in the app's spec, which more people can read.
func private(f File) bool { return f.Mode != 0 && f.Mode&0o077 == 0 && len(f.Content) > 0 }

// secret mounts a secret. Its value becomes one of the cluster's secrets.
func (c *converter) secret(s *types.ServiceConfig, f types.FileReferenceConfig, o *model.ContainerOptions) {
	source := c.Project.Secrets[f.Source]
	name := source.Name
	if !source.External {
		name = c.out.Name + "-" + f.Source
		value := []byte(source.Content)
		if source.File != "" {
			read, err := c.machine.Read(source.File)
			if err != nil {
				c.refuse(s.Name, "needs the secret %s: %v", f.Source, err)
			} else if len(read.Content) == 0 {
				c.refuse(s.Name, "needs the secret %s, whose file %s is empty: write the value into it, or remove the secret from the service", f.Source, source.File)
			}
			value = read.Content
		} else if len(value) == 0 {
			c.refuse(s.Name, "needs the secret %s, and the variable %s is not set or is empty", f.Source, source.Environment)
		} else if len(value) > model.MaxSecret {
			c.refuse(s.Name, "needs the secret %s, which has more than %d KiB: put it into a volume", f.Source, model.MaxSecret>>10)
		}
		c.addSecret(s, "the secret "+f.Source, Secret{name, value})
	}
	target := path.Clean(cmp.Or(f.Target, f.Source))
	if !path.IsAbs(target) {
		target = path.Join(model.SecretsPath, target)
	}
	o.Files = append(o.Files, c.permit(s, f, model.ContainerFile{Path: target, Secret: name}))
}

// addSecret adds a value to those of the project. Different things can get the same name, since its parts are joined by
// dashes: /db/key of the service web, and /key of web-db.
func (c *converter) addSecret(s *types.ServiceConfig, what string, secret Secret) {
	switch i := slices.IndexFunc(c.out.Secrets, func(o Secret) bool { return o.Name == secret.Name }); {
	case !model.AppSecretName(secret.Name):
		c.refuse(s.Name, "needs %s, and the cluster cannot store it as %s: declare it under secrets, with a short key", what, secret.Name)
	case i < 0:
		c.out.Secrets = append(c.out.Secrets, secret)
	case !bytes.Equal(c.out.Secrets[i].Value, secret.Value):
		c.refuse(s.Name, "needs %s, and the cluster would store it as %s, like another file or secret of the project: declare it under secrets, with another key", what, secret.Name)
	}
}

// config puts a text into a file of the container.
func (c *converter) config(s *types.ServiceConfig, f types.FileReferenceConfig, o *model.ContainerOptions) {
	source := c.Configs[f.Source]
	content := []byte(source.Content)
	if source.File != "" {
		read, err := c.machine.Read(source.File)
		if err != nil {
			c.refuse(s.Name, "needs the config %s: %v", f.Source, err)
		}
		content = read.Content
	}
	if !utf8.Valid(content) {
		c.refuse(s.Name, "needs the config %s, which is not a text: make it a secret, or put it into the image", f.Source)
	}
	o.Files = append(o.Files, c.permit(s, f, model.ContainerFile{Path: path.Join("/", cmp.Or(f.Target, f.Source)), Content: string(content)}))
}

// permit gives a secret or config its mode, owner and group.
func (c *converter) permit(s *types.ServiceConfig, f types.FileReferenceConfig, out model.ContainerFile) model.ContainerFile {
	id := func(text string) *uint32 {
		n, err := strconv.ParseUint(text, 10, 31)
		switch {
		case text == "":
		case err != nil:
			c.warn(s.Name, "%q has no effect as uid or gid of %s: write a number", text, f.Source)
		case c.machine.Older:
			c.warn(s.Name, "uid and gid of %s have no effect until the cluster's upgrade is finished", f.Source)
		default:
			out.Mode = 0o444 // Compose's default; that of the cluster might lock the service's user out
			return new(uint32(n))
		}
		return nil
	}
	out.UID, out.GID = id(f.UID), id(f.GID)
	if f.Mode != nil {
		out.Mode = uint32(*f.Mode)
	}
	return out
}
