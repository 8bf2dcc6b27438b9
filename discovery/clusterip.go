package discovery

import (
	"net/netip"
	"path"
	"strings"

	"appliance/raft/model"
	"appliance/raft/state"
)

// clusterIPs has the addresses of the apps by name and by id, and the reverse.
type clusterIPs struct {
	index  uint64 // of the last change of the apps
	byName map[string]netip.Addr
	byApp  map[string]netip.Addr
	byIP   map[netip.Addr]string // id
}

// takeClusterIPs returns the addresses in a state; prev, if the apps are the same.
func takeClusterIPs(prev clusterIPs, snap *state.Snapshot) clusterIPs {
	index := snap.TableIndex(state.Apps.Name)
	if prev.byName != nil && prev.index == index {
		return prev
	}
	out := clusterIPs{index: index, byName: map[string]netip.Addr{}, byApp: map[string]netip.Addr{}, byIP: map[netip.Addr]string{}}
	aliases := map[string]netip.Addr{}
	name := func(names map[string]netip.Addr, name string, ip netip.Addr) {
		if _, taken := names[name]; !taken {
			names[name] = ip
		}
	}
	for a := range state.Apps.All(snap) {
		ip, err := netip.ParseAddr(a.ClusterIP)
		if err != nil {
			continue
		}
		out.byApp[a.ID], out.byIP[ip] = ip, a.ID
		name(out.byName, model.AppDomain(a.ID), ip)
		name(out.byName, model.ServiceName(a.ID), ip)
		if rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release)); rel != nil {
			for _, alias := range rel.Spec.Aliases {
				name(aliases, alias+"."+model.AppDomain(path.Dir(a.ID)), ip)
			}
		}
	}
	for alias, ip := range aliases { // the names of apps come first
		name(out.byName, alias, ip)
	}
	return out
}

// ClusterIP returns the address of an app.
func (t *Table) ClusterIP(app string) (netip.Addr, bool) {
	ip, ok := t.apps.byApp[app]
	return ip, ok
}

// ClusterIPs returns the addresses of all apps.
func (t *Table) ClusterIPs() map[string]netip.Addr { return t.apps.byApp }

// Resolve returns the cluster IP for a name of an app in lower case: that of
// AppDomain, or the service's in the catalog. "_" is the same as "-": ids have no
// "_", but the names of services in Compose files do.
func (t *Table) Resolve(name string) (netip.Addr, bool) {
	ip, ok := t.apps.byName[strings.ReplaceAll(name, "_", "-")]
	return ip, ok
}

// AppAt returns the app that has a cluster IP, "" if none does.
func (t *Table) AppAt(ip netip.Addr) string { return t.apps.byIP[ip] }
