package doctor

import "appliance/sched"

// Explained adds to the finding of a silent node what a connection attempt to
// its machine has shown: the cause, and what happens to its apps. Other
// findings, and those that a hung disk explains, are returned unchanged.
func (f Finding) Explained(s sched.ProbeResult) Finding {
	if f.Code != SilentNode || f.hung && s != sched.HostUnreachable {
		return f
	}
	name := f.Subject
	switch s {
	case sched.ProcessUnresponsive:
		f.What = name + " does not answer in time, though its machine responds"
		f.Why = "its disk hangs, its processors are overloaded, or the service hangs; its apps continue unless they wait for a cluster volume, and new instances start on other nodes"
		f.Fix = "on that machine, look for errors of the disk: journalctl -u appliance; dmesg; and for load: top; if there is neither, restart the service: systemctl restart appliance"
	case sched.ProcessStopped:
		f.What = "the service on " + name + " does not run"
		f.Why = "its machine refuses connections; its apps continue unless they wait for a cluster volume, and move to other nodes if this lasts for minutes"
		f.Fix = "on that machine, start it: systemctl start appliance; see why it ended: journalctl -u appliance"
	case sched.HostUnreachable:
		f.What = "the machine of " + name + " does not respond at all"
		f.Why = "it has no power or no network; its apps move to other nodes within seconds, unless they have a local volume there"
	}
	return f
}
