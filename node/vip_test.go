package node

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/lb/vip"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/node/doctor"
	"appliance/node/trust"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// Masters with ingress need a network namespace each. So these tests start themselves again,
// with the name of a machine in this variable.
const machineEnv = "NODE_TEST_MACHINE"

// asMachine returns a command that runs the test as a machine.
func asMachine(t *testing.T, name string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$", "-test.timeout=5m")
	cmd.Env = append(os.Environ(), machineEnv+"="+name)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	return cmd
}

func configure(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// plugged gives eth0 the addresses of the machine with a number, and returns its configuration.
func plugged(t *testing.T, number int) config.Config {
	configure(t, fmt.Sprintf(`echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad
		ip addr add 10.77.0.%d/24 dev eth0; ip addr add fd77::%[1]d/64 dev eth0; ip link set eth0 up; ip link set lo up`, number))
	c := liveConfig(t, fmt.Sprint("mm", number), model.RoleMaster)
	c.Advertise, c.Ingress = fmt.Sprint("10.77.0.", number), true
	return c
}

// onTwoMachines calls first on a master that holds the address, and second on another machine
// of its link, with a token for masters. That machine runs until first returns.
func onTwoMachines(t *testing.T, address string, first func(mm1 *live), second func(c config.Config, token string)) {
	needs.Root(t)
	needs.Tool(t, "ip", "iproute2")
	switch os.Getenv(machineEnv) {
	case "":
		t.Parallel()
		if err := asMachine(t, "first").Run(); err != nil {
			t.Fatal(err)
		}
	case "first":
		other := asMachine(t, "second")
		tell, err := other.StdinPipe()
		if err == nil {
			err = other.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			tell.Close()
			if err := other.Wait(); err != nil {
				t.Error("the second machine:", err)
			}
		}()
		configure(t, fmt.Sprint("ip link add eth0 type veth peer name eth0 netns ", other.Process.Pid))
		fmt.Fprintln(tell, "the link is there")
		c := plugged(t, 1)
		c.VIP = address
		mm1 := foundWith(t, c)
		mm1.until("it holds the address", func() bool { return mm1.vip.Holds(0) })
		fmt.Fprintln(tell, mm1.tokens[string(model.RoleMaster)])
		first(mm1)
	case "second":
		told := bufio.NewScanner(os.Stdin)
		told.Scan()
		c := plugged(t, 2)
		told.Scan()
		second(c, told.Text())
		told.Scan()
	}
}

// The holder's process lives and sends adverts, but its port 80 is silent.
func TestAddressLeavesAProxyThatDoesNotAnswer(t *testing.T) {
	t.Parallel()
	needs.Tool(t, "nft", "nftables")
	for family, address := range map[string]string{"IPv4": "10.77.0.100", "IPv6": "fd77::100"} {
		t.Run(family, func(t *testing.T) {
			onTwoMachines(t, address, func(mm1 *live) {
				visitor := http.Client{Timeout: time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
				answers := func() bool {
					resp, err := visitor.Get("http://" + net.JoinHostPort(address, "80"))
					if err != nil {
						return false
					}
					defer resp.Body.Close()
					_, _ = io.Copy(io.Discard, resp.Body)
					return resp.StatusCode == http.StatusNotFound // there is no app
				}
				holder := func() string {
					var st api.Status
					mm1.view("/status", &st)
					return st.VIPNode
				}
				mm1.until("visitors get answers", answers)
				mm1.until("the second master runs", func() bool { _, answering := mm1.members.CountMasters(); return answering == 2 })
				if got := holder(); got != "mm1" {
					t.Fatalf("%q holds the address without a reason", got)
				}
				configure(t, "nft 'add table inet deaf; add chain inet deaf in { type filter hook input priority 0; }; add rule inet deaf in tcp dport 80 drop'")
				mm1.until("the address moves", func() bool { return holder() == "mm2" })
				mm1.until("its packets leave this machine", func() bool { return !mm1.vip.Moved().IsValid() })
				mm1.until("visitors get answers again", answers)
			}, func(c config.Config, token string) {
				if _, err := trust.Join(t.Context(), c, token, "10.77.0.1"); err != nil {
					t.Fatal(err)
				}
				start(t, c).listen()
			})
		})
	}
}

func TestDoctorNamesANeighbourWithOldVRRP(t *testing.T) {
	const address = "10.77.0.100"
	onTwoMachines(t, address, func(mm1 *live) {
		mm1.until("the doctor names it", func() bool {
			var report doctor.Report
			mm1.view("/doctor", &report)
			return slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool {
				return strings.HasPrefix(f.Why, "10.77.0.2 announces "+address) && strings.Contains(f.Fix, "keepalived")
			})
		})
	}, func(config.Config, string) {
		fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_RAW, vip.Protocol)
		if err == nil {
			err = syscall.BindToDevice(fd, "eth0")
		}
		if err == nil {
			err = syscall.SetsockoptInt(fd, syscall.IPPROTO_IP, syscall.IP_MULTICAST_TTL, 255)
		}
		if err != nil {
			t.Fatal(err)
		}
		// RFC 3768 section 5.1: VRID 9, priority 100, one address, every second, no authentication.
		advert := slices.Concat([]byte{0x21, 9, 100, 1, 0, 1, 0x70, 0x43}, netip.MustParseAddr(address).AsSlice(), make([]byte, 8))
		go func() {
			defer syscall.Close(fd)
			for ; t.Context().Err() == nil; time.Sleep(time.Second) {
				_ = syscall.Sendto(fd, advert, 0, &syscall.SockaddrInet4{Addr: vip.Group4.As4()}) // repeated
			}
		}()
	})
}
