package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"appliance/vagrant/lab"
)

const (
	appliance = "bin/appliance"
	network   = "192.168.57."
	packages  = "systemd-sysv,udev,kmod,dbus,iproute2,openssh-server,linux-image-cloud-amd64,nfs-ganesha,nfs-ganesha-vfs"
	// programs are what the bench runs on volumes.
	programs = "git,npm,php-cli,postgresql-15"
	// cluster is the part in the lab: masters, and an agent without the kernel's NFS client.
	cluster = `name: demo
network: 192.168.57.0/24
host: 192.168.57.1
box: debian/bookworm64
machines:
  - {name: mm1, role: master, address: 192.168.57.11, memory: 1024, cpus: 1}
  - {name: mm2, role: master, address: 192.168.57.12, memory: 1024, cpus: 1}
  - {name: mm3, role: master, address: 192.168.57.13, memory: 1024, cpus: 1}
  - {name: ms1, role: agent, address: 192.168.57.21, memory: 1024, cpus: 1}
`
	// Without these, an emulated processor spends most of its time on the clock and on mitigations.
	kernelArgs = "root=/dev/vda rw quiet console=ttyS0 net.ifnames=0 mitigations=off tsc=reliable nowatchdog audit=0 cryptomgr.notests"
)

func (t *test) lab() string             { return filepath.Join(t.dir, "lab") }
func (t *test) file(name string) string { return filepath.Join(t.dir, name) }

// image makes the disk that all machines begin with, unless it is there.
func (t *test) image(ctx context.Context) error {
	wanted := packages
	if t.bench {
		wanted += "," + programs
	}
	if made, err := os.ReadFile(t.file("packages")); err == nil && string(made) == wanted {
		return nil
	}
	root := t.file("root")
	if err := errors.Join(os.RemoveAll(root), os.RemoveAll(t.file("key")), os.MkdirAll(t.dir, 0o700)); err != nil {
		return err
	}
	const script = `set -e
mmdebstrap --variant=minbase --include=$2 --dpkgopt=force-unsafe-io \
	--setup-hook='echo create_main_cluster=false | install -D -m 644 /dev/stdin $1/etc/postgresql-common/createcluster.d/none.conf' \
	bookworm $1/root
ssh-keygen -q -t ed25519 -N '' -f $1/key
install -D -m 600 $1/key.pub $1/root/root/.ssh/authorized_keys
mkdir -p $1/root/vagrant
printf '/dev/vda / ext4 defaults 0 1\nLABEL=vagrant /vagrant ext4 ro 0 0\n' >$1/root/etc/fstab
printf '127.0.0.1 localhost\n' >$1/root/etc/hosts
for unit in systemd-networkd systemd-network-generator; do chroot $1/root systemctl -q enable $unit; done
for unit in e2scrub_reap.service apt-daily.timer apt-daily-upgrade.timer nfs-ganesha.service; do chroot $1/root systemctl -q disable $unit; done
cp $1/root/boot/vmlinuz-* $1/vmlinuz
cp $1/root/boot/initrd.img-* $1/initrd
truncate -s 6G $1/debian.new
mke2fs -q -F -t ext4 -d $1/root $1/debian.new
mv $1/debian.new $1/debian.img
rm -rf $1/root
printf %s "$2" >$1/packages`
	_, err := output(ctx, "sh", "-c", script, "sh", t.dir, wanted)
	if err == nil {
		t.say("Debian 12 installed in a disk image")
	}
	return err
}

// startLab starts the machines that need no kernel of their own, and makes the disk with what
// Vagrant would share with the others.
func (t *test) startLab(ctx context.Context) error {
	if err := os.WriteFile(t.file("cluster.yaml"), []byte(cluster), 0o644); err != nil {
		return err
	}
	if _, err := output(ctx, appliance, "lab", "up", "--dir", t.lab(), "--name", "appvm", "--cluster", t.file("cluster.yaml")); err != nil {
		return err
	}
	token, err := decode[struct{ Token string }](t.cluster(ctx, "token", "create", "--role", "agent", "--json"))
	if err != nil {
		return err
	}
	const script = `set -e
rm -rf $1/share
mkdir -p $1/share/bin $1/share/vagrant/.join
cp bin/appliance bin/notejam bin/vm/* $1/share/bin
cp vagrant/provision.sh $1/share/vagrant
printf '%s\n' "$2" >$1/share/vagrant/.join/agent
truncate -s 256M $1/share.img
mke2fs -q -F -t ext4 -L vagrant -d $1/share $1/share.img`
	if _, err = output(ctx, "sh", "-c", script, "sh", t.dir, token.Token); err != nil {
		return err
	}
	t.say("three masters and an agent with FUSE are up in a lab")
	return nil
}

// guest is a virtual machine.
type guest struct {
	t             *test
	name, address string
	namespace     string // with the lab's switch
	qemu          *exec.Cmd
	ended         chan struct{}
}

func (t *test) boot(ctx context.Context, names ...string) error {
	l, err := lab.Open(t.lab(), nil)
	if err != nil {
		return err
	}
	ns, bridge, err := l.Switch()
	if err != nil {
		return err
	}
	for i, name := range names {
		g := &guest{t: t, name: name, address: fmt.Sprint(network, 31+i), namespace: ns}
		const script = `set -e
ip tuntap add $1 mode tap
ip link set $1 master $2 up
qemu-img create -q -f qcow2 -b debian.img -F raw $3`
		if _, err := output(ctx, "nsenter", "--net="+ns, "sh", "-c", script, "sh", name, bridge, t.file(name+".qcow2")); err != nil {
			return err
		}
		t.guests = append(t.guests, g)
		if err := g.start(); err != nil {
			return err
		}
	}
	for _, g := range t.guests {
		if err := g.awaitBoot(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (g *guest) start() error {
	console, err := os.Create(g.t.file(g.name + ".log"))
	if err != nil {
		return err
	}
	defer console.Close()
	disk := func(file, options string) string { return "file=" + g.t.file(file) + ",if=virtio," + options }
	cpu, args := "max", kernelArgs
	if !g.t.bench { // whose ratios would change
		// QEMU is slow with vector instructions, with code at new addresses, and with switches of processes, of which
		// precise timers cause many.
		cpu, args = "qemu64,+rdrand,-svm", args+" norandmaps highres=off"
	}
	g.qemu = exec.Command("nsenter", "--net="+g.namespace, "qemu-system-x86_64", "-accel", "tcg", "-cpu", cpu, "-m", "1536", "-no-reboot",
		"-nodefaults", "-display", "none", "-serial", "stdio", "-kernel", g.t.file("vmlinuz"), "-initrd", g.t.file("initrd"),
		"-append", fmt.Sprintf("%s systemd.hostname=%s ip=%s::%s1:255.255.255.0:%s:eth0:off", args, g.name, g.address, network, g.name),
		"-drive", disk(g.name+".qcow2", "cache=unsafe"), "-drive", disk("share.img", "format=raw,readonly=on"),
		"-netdev", "tap,id=net,script=no,downscript=no,ifname="+g.name, "-device", "virtio-net-pci,netdev=net,mac=52:54:00:00:00:"+g.address[len(g.address)-2:])
	g.qemu.Stdout, g.qemu.Stderr = console, console
	g.qemu.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := g.qemu.Start(); err != nil {
		return err
	}
	g.ended = make(chan struct{})
	go func() {
		g.qemu.Wait()
		close(g.ended)
	}()
	return nil
}

func (g *guest) awaitBoot(ctx context.Context) error {
	err := eventually(ctx, 10*time.Minute, func() error {
		_, err := g.run(ctx, "mountpoint -q /vagrant && test -e /sys/fs/cgroup/cgroup.controllers")
		return err
	})
	if err != nil {
		return fmt.Errorf("%s does not start: see %s: %w", g.name, g.t.file(g.name+".log"), err)
	}
	version, err := g.run(ctx, "uname -r")
	g.t.say("%s runs Linux %s with cgroup v2", g.name, strings.TrimSpace(version))
	return err
}

func (g *guest) kill() {
	g.qemu.Process.Kill()
	<-g.ended
}

// run runs a shell command as root.
func (g *guest) run(ctx context.Context, command string) (string, error) {
	return output(ctx, "ssh", g.login(command)...)
}

// login returns the arguments of ssh(1) for a shell command.
func (g *guest) login(command string) []string {
	return []string{"-q", "-F", "none", "-i", g.t.file("key"), "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null",
		"-o", "KexAlgorithms=curve25519-sha256", // the default takes much longer in a guest
		"-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=20", "root@" + g.address, command}
}
