// Command appliance turns a few Linux machines into a production cluster for
// containers. The same binary is every helper process of a node; environment
// variables select which, before the command line is parsed.
package main

import (
	"os"

	"appliance/cmd/cli"
	"appliance/nfs/mount"
	"appliance/node"
	"appliance/node/agent"
	"appliance/node/priority"
	"appliance/sched/runtime/containerd"
	"appliance/vagrant/chaos/writer"
	"appliance/vagrant/lab"
)

// version is set by the linker.
var version = "dev"

func main() {
	if role := os.Getenv(agent.AppletEnv); role != "" {
		// The node runs at raised priority. Helper processes and the containers
		// that they start must not inherit it.
		_ = priority.Normal() // fails without CAP_SYS_NICE, and then the node is not raised either
	} else {
		_ = priority.CalmMonitor() // more CPU is used if this fails
	}
	// Each applet checks its own variable, and reports whether it has run.
	for _, applet := range []func() bool{lab.Applet, agent.Applet, containerd.Applet, mount.Applet, writer.Applet} {
		if applet() {
			return
		}
	}
	os.Exit(cli.Main(version, cli.Node{Start: node.Start, Leave: node.Leave}, os.Args[1:]))
}
