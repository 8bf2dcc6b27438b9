package agent

import (
	"path"

	"appliance/raft/model"
)

// maxSearch is how many search domains old resolvers read (resolv.conf(5)).
const maxSearch = 6

// resolverOptions make resolvers ask the next server after a second instead of
// five: a query is lost if the node's process ends at that moment.
var resolverOptions = []string{"timeout:1", "attempts:3"}

// searchDomains returns the domains in which a container looks up names without a
// dot: first the apps of its own group, then those of the groups around it. From
// /test/shop/web, "db" is /test/shop/db, or else /test/db.
func searchDomains(app string) []string {
	var out []string
	for group := path.Dir(app); len(group) > 1 && len(out) < maxSearch; group = path.Dir(group) {
		out = append(out, model.AppDomain(group)+".virtual.consul")
	}
	return out
}
