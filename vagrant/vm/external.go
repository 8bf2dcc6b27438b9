package main

import (
	"context"
	"fmt"
	"time"
)

// externalSetup exports a directory with NFS-Ganesha, and builds a Notejam without checks that has its data there.
const externalSetup = `set -e
install -d -m 777 /srv/notes
cat >/etc/ganesha/ganesha.conf <<END
NFS_CORE_PARAM { Protocols = 4; Bind_addr = 127.0.0.1; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSv4 { Graceless = true; }
EXPORT { Export_Id = 1; Path = /srv/notes; Pseudo = /notes; Access_Type = RW; SecType = sys; FSAL { Name = VFS; } }
END
systemctl start nfs-ganesha
echo 127.0.0.1 files >>/etc/hosts
mkdir /root/notes
cp /vagrant/bin/notejam /root/notes
cat >/root/notes/appliance.yaml <<END
name: notes
build: {files: {notejam: /notejam}, entrypoint: [/notejam], env: {NOTEJAM_DATA: /data}}
app:
  resources: {cpus: 0.1, mem: 128}
  volumes: [{nfs: "files:/notes", path: /data}]
END
appliance build /root/notes
`

// externalServer runs an app on an NFS server that is not part of the machine's cluster, and stops that for a while.
func (t *test) externalServer(ctx context.Context, g *guest) error {
	for _, step := range []struct{ command, check, what string }{
		{externalSetup + "appliance deploy notes --env test", "find /srv/notes -type f -size +0 | grep .", "an app has its data on NFS-Ganesha"},
		{"systemctl stop nfs-ganesha && sed -i 's/.* files$/127.0.0.2 files/' /etc/hosts", "appliance why notes | grep 'are ready, but .* waiting for the NFS server'", "its node reports that this server is away"},
		{"systemctl start nfs-ganesha", "appliance why notes | grep 'are ready$'", "and that all is well when it is back at the address of the mount"},
		{"appliance scale notes --env test 0", "! grep ' nfs4 ' /proc/mounts && systemctl stop nfs-ganesha", "without the app, its directory is unmounted"},
	} {
		_, err := g.run(ctx, step.command)
		if err == nil {
			err = eventually(ctx, 3*time.Minute, func() error { _, err := g.run(ctx, step.check); return err })
		}
		if err != nil {
			return fmt.Errorf("%s: not so: %s: %w", g.name, step.what, err)
		}
		t.say("%s: %s", g.name, step.what)
	}
	return nil
}
