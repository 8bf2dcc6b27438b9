package node

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	goruntime "runtime"
	"time"

	"appliance/discovery"
	"appliance/discovery/gossip"
	"appliance/lb"
	"appliance/lb/certs"
	"appliance/lb/vip"
	"appliance/node/access"
	"appliance/node/agent"
	"appliance/node/api"
	"appliance/node/archives"
	"appliance/node/backup"
	"appliance/node/clusterip"
	"appliance/node/config"
	"appliance/node/core"
	"appliance/node/hostports"
	"appliance/node/images"
	"appliance/node/ingress"
	"appliance/node/levels"
	"appliance/node/membership"
	"appliance/node/readiness"
	"appliance/node/recovery"
	"appliance/node/shell"
	"appliance/node/statecheck"
	"appliance/node/tasklogs"
	"appliance/node/trust"
	"appliance/node/virtualip"
	"appliance/node/volumes"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/mirror"
	"appliance/registry/peer"
	"appliance/registry/ref"
	"appliance/sched"
	"appliance/sched/runtime"
	"appliance/sched/runtime/backend"
	"appliance/sched/runtime/network"
)

func (n *Node) openData(context.Context) error {
	if err := config.StartSpace(n.cfg.Data); err != nil {
		return err
	}
	lock, err := config.LockData(n.cfg.Data)
	if err != nil {
		return err
	}
	if err := levels.Check(n.cfg); err != nil {
		return err
	}
	if err := os.Chmod(n.cfg.Data, 0o700); err != nil { // all users may enter the root of a new disk, and volumes are mounted below it
		return err
	}
	n.part("data directory", func(ctx context.Context) error {
		defer lock.Close()
		<-ctx.Done()
		return nil
	})
	return os.MkdirAll(n.cfg.Run, 0o700)
}

func (n *Node) openIdentity(context.Context) error {
	keys, err := n.cfg.PKI().Keychain(time.Now())
	if err != nil {
		return err
	}
	n.keys = keys
	n.part("certificate", func(ctx context.Context) error {
		renew := func(ctx context.Context, csr []byte) ([]byte, error) { return n.trust.Renew(ctx, csr) }
		return keys.Run(ctx, n.log, renew, n.cfg.PKI().SaveNode)
	})
	return nil
}

func (n *Node) openCore(ctx context.Context) (err error) {
	n.store = state.New()
	machine := command.NewMachine(n.store)
	n.hashes = statecheck.NewHashes(n.log)
	machine.OnCheckpoint(n.hashes.Checkpoint)
	n.replica = raft.NewReplica(machine)
	n.members = membership.New(n.cfg, n.store, n.log)
	n.dialer = wire.NewDialer(n.keys)
	n.server = wire.NewServer(n.keys, n.log)
	n.rpc = http.NewServeMux()
	n.access = access.Control{Store: n.store, Sync: func(ctx context.Context) error { return n.core.Linearize(ctx) }}
	n.recovery, err = recovery.Open(ctx, recovery.Config{Node: n.cfg, Keys: n.keys, Store: n.store, Replica: n.replica,
		Dialer: n.dialer, RPC: n.rpc, Masters: n.members.Masters, Log: n.log})
	if err != nil {
		return err
	}
	var led time.Time
	if n.cfg.Role == model.RoleMaster {
		if err := n.openVoter(); err != nil {
			return err
		}
	} else {
		f, err := core.OpenFollower(core.FollowerConfig{Node: n.cfg, Store: n.store, Replica: n.replica, Dialer: n.dialer,
			Masters: n.members.Masters, Named: n.named, Log: n.log})
		if err != nil {
			return err
		}
		n.core, led = f, f.Feed.Status().Loaded
	}
	n.part("log", n.core.Run)
	n.ready = readiness.New(readiness.Config{Core: n.core, Store: n.store, Members: n.members, Master: n.voter != nil, Led: led,
		Report: n.watchdogs.Down, Log: n.log})
	compact := core.Compact{Core: n.core, Store: n.store}
	n.proposer = access.Auditor{Next: core.LevelGate{Next: compact, Store: n.store}, Node: n.cfg.ID}
	return n.openTrust()
}

// openVoter opens the log of a master.
func (n *Node) openVoter() error {
	if err := os.MkdirAll(n.cfg.Dir("raft"), 0o700); err != nil {
		return err
	}
	v, err := core.OpenVoter(core.VoterConfig{Node: n.cfg, Store: n.store, Generation: n.recovery.Generation.Number, Replica: n.replica,
		Server: n.server, Dialer: n.dialer, RPC: n.rpc, Locate: n.members.Addr, Done: n.done, Log: n.log})
	if err != nil {
		return recovery.Explain(err)
	}
	n.voter, n.core = v, v
	return nil
}

// openTrust opens the keeper of this node's keys; it needs the log.
func (n *Node) openTrust() (err error) {
	n.trust, err = trust.Open(trust.Config{Node: n.cfg, Keys: n.keys, Store: n.store, Proposer: n.proposer,
		Masters: n.members.Masters, Client: n.dialer.Client(), Fresh: n.core.Fresh, Sync: n.core.Linearize,
		Gossip: func(keys [][]byte) error { return n.gossip.SetKeys(keys) }, Log: n.log})
	if err == nil && n.voter != nil {
		n.trust.Mount(n.rpc)
		n.voter.OnLeadership(n.trust.Lead)
	}
	return err
}

// openGeneration returns an error if the cluster was recovered without this node.
func (n *Node) openGeneration(ctx context.Context) error {
	n.part("recovery", n.recovery.Run)
	return n.recovery.Join(ctx, n.core, n.proposer)
}

// openLevels serves the protocol level of this binary to the others, and has the
// leader raise that of the cluster.
func (n *Node) openLevels(context.Context) error {
	n.levels = &levels.Keeper{Node: n.cfg, Version: n.version, Store: n.store, Proposer: n.proposer,
		Client: n.dialer.Client(), Founding: n.founding, Log: n.log}
	n.rpc.Handle("GET "+levels.PathVersion, n.levels)
	n.part("protocol level", n.levels.Run)
	if n.voter != nil {
		n.voter.OnLeadership(n.levels.Lead)
	}
	return nil
}

// openHashes serves the hashes of this node's state to the others, and has the leader
// compare them.
func (n *Node) openHashes(context.Context) error {
	n.rpc.HandleFunc("GET "+statecheck.PathHash, func(w http.ResponseWriter, r *http.Request) {
		if n.partly() {
			http.Error(w, statecheck.ErrPartly.Error(), http.StatusNotFound)
			return
		}
		n.hashes.ServeHTTP(w, r)
	})
	n.part("state hashes", n.hashes.Run)
	n.comparer = &statecheck.Checker{Self: n.cfg.ID, Store: n.store, Proposer: n.proposer, Hashes: n.hashes,
		Client: n.dialer.Client(), Log: n.log}
	if n.voter != nil {
		n.voter.OnLeadership(n.comparer.Lead)
	}
	return nil
}

func (n *Node) openGossip(context.Context) error {
	var err error
	n.gossip, err = gossip.New(gossip.Config{ID: n.cfg.ID, Name: n.cfg.Name, Role: string(n.cfg.Role), Version: n.version,
		Cluster: n.keys.Identity().Cluster, Key: n.trust.GossipKeys()[0], Seeds: n.members.Seeds, Log: n.log,
		Bind: n.cfg.Advertise, Port: membership.GossipPort, Advertise: n.cfg.Advertise})
	if err != nil {
		return err
	}
	if err := n.gossip.SetKeys(n.trust.GossipKeys()); err != nil {
		return err
	}
	n.members.SetGossip(n.gossip)
	n.part("gossip", n.gossip.Run)
	return nil
}

func (n *Node) openCatalog(context.Context) error {
	node := func(id string) *model.Node { return state.Nodes.Get(n.store.Snapshot(), id) }
	presence := membership.NewPresence(n.gossip, node, membership.Probe)
	n.part("presence", presence.Run)
	n.catalog = discovery.NewWatcher(n.store, presence)
	n.part("catalog", n.catalog.Run)
	return nil
}

func (n *Node) openRegistry(context.Context) error {
	store, err := blob.New(n.cfg.Dir("blobs"), blob.Options{Log: n.log})
	if err != nil {
		return err
	}
	index := images.Index{Store: n.store, Proposer: n.proposer, Newest: func(ctx context.Context) bool {
		_, confirmed := n.ready.Confirm(ctx)
		return confirmed
	}}
	c := peer.Config{Store: store, Masters: n.blobMasters, Client: n.dialer.BulkClient(), Log: n.log}
	if n.cfg.Role == model.RoleMaster {
		c.Wanted, c.Report = index.Wanted, n.reportImages
	}
	n.blobs = peer.New(c)
	n.registry = registry.New(registry.Config{Blobs: n.blobs, Uploads: store, Index: index, Authorize: n.access.Registry, Log: n.log})
	n.rpc.Handle("/rpc/blob/", n.blobs.Handler())
	ln, err := listen(ref.Loopback, "the registry")
	if err != nil {
		return err
	}
	n.part("blobs", n.blobs.Run)
	n.fetcher = &images.Fetcher{Masters: func() []string { return n.members.MastersFrom(n.core.LeaderID()) }, Client: n.dialer.BulkClient()}
	if n.cfg.Role == model.RoleMaster {
		n.logins = images.Logins{Store: n.store, Seal: n.trust.Secrets}
		n.fetcher.Mirror = mirror.New(mirror.Config{Blobs: n.blobs, Uploads: store, Index: index, Host: n.logins.Host,
			Architecture: goruntime.GOARCH, Log: n.log})
		n.rpc.Handle("POST "+images.PathFetch, n.fetcher.Serve())
		n.part("images of other registries", n.fetcher.Mirror.Run)
	}
	collector := &images.Collector{Index: index, Blobs: store, Partly: n.partly, Leads: n.leads, Log: n.log}
	n.part("image collection", collector.Run)
	n.part("uploads", n.registry.Run)
	n.part("registry", func(ctx context.Context) error {
		// TLS too, for clients that require it.
		c := &tls.Config{GetCertificate: n.keys.GetCertificate, MinVersion: tls.VersionTLS12}
		return registry.Serve(ctx, ln, c, n.forUsers(n.forwarding(n.registry, passedRegistry)), n.log)
	})
	return nil
}

// reportImages has the doctor say why this master lacks parts of images.
func (n *Node) reportImages(err error) {
	why := ""
	if err != nil {
		why = err.Error()
	}
	n.watchdogs.Down("copying of images", why, "start masters that are down, or remove those that are lost; free disk space on this one")
}

func (n *Node) blobMasters() []peer.Master {
	var out []peer.Master
	for _, addr := range n.members.Masters() {
		out = append(out, peer.Master{URL: "https://" + addr, Self: addr == n.cfg.Addr()})
	}
	return out
}

// cannotServe implements volumes.Config.Lost. A master that has left still answers, until it deletes its data.
func (n *Node) cannotServe(node string) bool {
	return state.HasLeft(n.store.Snapshot(), node) || !n.members.Answers(node) || n.checkup.Outdated(node) != ""
}

// openVolumes serves volumes to other nodes, and mounts those that this node's tasks use.
func (n *Node) openVolumes(context.Context) (err error) {
	n.volumes, err = volumes.Open(volumes.Config{Node: n.cfg, Store: n.store, Proposer: n.proposer, Dialer: n.dialer,
		Alive: n.members.Alive, Lost: n.cannotServe,
		BadDisk: n.checkup.BadDisk, CutFrom: n.checkup.Cuts.From, Leader: n.core.LeaderID, Holder: func() string { return n.vip.Holder() },
		Sync: n.core.Linearize, Log: n.log, Generation: n.recovery.Generation.Number})
	if err != nil {
		return err
	}
	n.server.Handle(wire.NFS, n.volumes.Serve)
	if n.voter != nil {
		n.server.Handle(wire.Copies, n.volumes.ServeCopy)
		n.rpc.Handle("POST "+volumes.PathPosition, wire.MastersOnly(http.HandlerFunc(n.volumes.ServePosition)))
		n.rpc.Handle("GET "+volumes.PathSpace, wire.MastersOnly(http.HandlerFunc(n.volumes.ServeSpace)))
		n.rpc.Handle("GET "+volumes.PathPrimaries, wire.MastersOnly(http.HandlerFunc(n.volumes.ServePrimaries)))
		n.rpc.Handle("GET "+volumes.PathBlock, wire.MastersOnly(http.HandlerFunc(n.volumes.ServeBlock)))
		n.voter.OnLeadership(n.volumes.Lead)
	}
	n.part("volumes", n.volumes.Run)
	n.lastPart("mounts", n.volumes.ServeMounts)
	n.rpc.Handle("GET "+volumes.PathStatus, http.HandlerFunc(n.volumes.ServeStatus)) // agents list volumes, too
	n.rpc.Handle("POST "+volumes.PathFiles, wire.MastersOnly(http.HandlerFunc(n.volumes.ServeFiles)))
	n.rpc.Handle("GET "+volumes.PathBackup, wire.MastersOnly(http.HandlerFunc(n.volumes.ServeBackup)))
	return nil
}

// openCertificates opens what apps are served with by TLS, and has the leader order it.
func (n *Node) openCertificates(context.Context) error {
	masters := func() []string { return n.members.MastersFrom(n.core.LeaderID()) } // a dead one would hold up all handshakes after a start
	c := certs.Config{Store: n.store, Masters: masters, Client: n.dialer.Client(), Default: n.keys.GetCertificate,
		Known: n.ready.Await, Report: n.watchdogs.Down, Log: n.log}
	if n.voter != nil {
		c.Open = n.trust.Secrets.Open
		n.orders = &certs.Orders{Store: n.store, Proposer: n.proposer, Seal: n.trust.Secrets, Sign: n.trust.SignHost, Version: n.version, Log: n.log}
		n.voter.OnLeadership(n.orders.Lead)
	}
	n.certs = certs.New(c)
	if n.voter != nil {
		n.rpc.Handle("POST "+certs.PathKeys, n.certs.ServeKeys())
	}
	if n.cfg.Ingress {
		n.part("certificates", n.certs.Run)
	}
	return nil
}

func (n *Node) openIngress(context.Context) (err error) {
	var front *ingress.Frontend // nil without ingress
	n.accessLogs = &ingress.AccessLogs{Dir: n.cfg.Dir("ingress"), Store: n.store, Client: n.dialer.BulkClient(), Self: n.cfg.ID, Alive: n.members.Alive}
	n.rpc.Handle("GET "+ingress.PathAccess, n.accessLogs)
	if n.cfg.Ingress {
		n.accessLogs.Log = lb.NewAccessLog(n.cfg.Name)
		n.part("access log", n.accessLogs.Run)
	}
	n.proxy = lb.New(lb.Config{Log: n.log, Access: n.accessLogs.Log, Redirect: func(host string) bool { return front != nil && front.Redirects(host) }})
	n.rpc.HandleFunc("GET "+ingress.PathCounts, ingress.ServeCounts(n.proxy))
	n.receipts = &ingress.Receipts{Store: n.store, Client: n.dialer.Client(), Self: n.cfg.ID, Local: n.proxy,
		Alive: n.members.Alive, Log: n.log}
	n.part("proxy", n.proxy.Run)
	routes := &ingress.Routes{Store: n.store, Catalog: n.catalog, Proxy: n.proxy, Log: n.log}
	n.drains = &ingress.Drains{Store: n.store, Routes: routes, Proxy: n.proxy, Earlier: ingress.Earlier{Dir: earlierDir(n.cfg.Run)},
		Client: n.dialer.Client(), Self: n.cfg.ID, Alive: n.members.Alive, Log: n.log}
	n.rpc.Handle("GET "+ingress.PathDrain, n.drains)
	n.rpc.Handle("POST "+ingress.PathPaused, n.drains.PausedHandler())
	n.part("routes", func(ctx context.Context) error {
		if n.ready.CatchUp(ctx, n.members.MasterAccepts) != nil || n.catalog.Fresh(ctx) != nil {
			return nil
		}
		return routes.Run(ctx, n.ready.Open)
	})
	// Before the port is open: New may remove the address, which breaks its connections.
	n.vip, err = virtualip.New(virtualip.Config{Node: n.cfg, Store: n.store, Proposer: n.proposer, Members: n.members,
		Ready: n.ready.Await, Continues: n.before != nil, Health: func() vip.Health { return front.Health() },
		Report: n.watchdogs.Down, Log: n.log})
	if err != nil || !n.cfg.Ingress {
		return err
	}
	n.part("VIP", n.vip.Run)
	front = n.frontend()
	n.served = make(chan struct{})
	n.part("ingress", func(ctx context.Context) error {
		defer close(n.served)
		select {
		case <-n.inherited: // until then another process serves the visitors
			return n.serveVisitors(ctx, front)
		case <-ctx.Done():
			return nil
		}
	})
	return nil
}

// writeMetrics writes those of this node's ingress.
func (n *Node) writeMetrics(w io.Writer) error {
	if log := n.accessLogs.Log; log != nil {
		if err := log.WriteMetrics(w); err != nil {
			return err
		}
	}
	return n.proxy.Counts().WriteMetrics(w)
}

func (n *Node) frontend() *ingress.Frontend {
	ports := &ingress.PublicPorts{Store: n.store, Proxy: n.proxy, Sockets: n.sockets, Known: n.knowsRoutes, Report: n.watchdogs.Down, Log: n.log}
	return &ingress.Frontend{Proxy: n.proxy, Ports: ports, VIP: n.vip, Certs: n.certs, NoHTTPS: n.cfg.NoHTTPS, Ready: n.ready.Pass, Log: n.log}
}

// knowsRoutes returns when this node can serve visitors, or ctx ends.
func (n *Node) knowsRoutes(ctx context.Context) {
	n.ready.Await(ctx)
	if n.cfg.Ingress {
		n.certs.Await(ctx)
	}
}

func (n *Node) openAgent(ctx context.Context) error {
	if _, err := os.Stat(n.cfg.Dir("agent")); err != nil && !n.cfg.RunsApps() { // a master that ran apps moves them away
		return nil
	}
	rt, why, err := backend.Choose(ctx, n.cfg.Runtime, backend.Config{Node: n.cfg.ID, Data: n.cfg.Data, Run: n.cfg.Run, Log: n.log})
	if err != nil {
		return err
	}
	n.runtime = rt
	n.log.Info("container runtime", "name", rt.Name(), "because", why)
	rules := &clusterip.Rules{Node: n.cfg.ID, Addr: n.cfg.Advertise, DNS: portDNS, Catalog: n.catalog, Known: n.ready.Await, Report: n.watchdogs.Down}
	works := rules.Open() == nil
	if works {
		n.drains.Rules = rules.Await
	}
	filter := &hostports.Filter{Node: n.cfg.ID, Store: n.store, Where: n.gossip.AddrOf, Fresh: n.core.Fresh, Report: n.watchdogs.Down}
	n.agent, err = agent.Open(agent.Config{
		Node: n.cfg.ID, Name: n.cfg.Name, Addr: n.cfg.Advertise, Dir: n.cfg.Dir("agent"),
		Store: n.store, Proposer: n.proposer, Runtime: rt, Volumes: n.volumes, Fresh: n.ready.InContact, Sync: n.core.Linearize,
		Secrets: n.trust.Secrets.Fetch, SecretDir: secretDir(n.cfg.Run),
		Drained: n.drains.Wait, EndIdle: network.EndIdle, Filtered: filter.Await, Registry: ref.Loopback, Nameservers: n.nameservers(works), Log: n.log,
	})
	if err != nil {
		return err
	}
	n.part("host ports", filter.Run)
	rules.IP = n.agent.IP
	n.clusterIPs = rules
	n.part("cluster IPs", rules.Run)
	n.part("agent", func(ctx context.Context) error {
		defer rt.Close()
		defer n.agent.Close()
		return n.agent.Run(ctx)
	})
	return nil
}

// exec runs a command in one of this node's containers.
func (n *Node) exec(ctx context.Context, t *model.Task, spec runtime.ExecSpec) (int, error) {
	release := state.Releases.Get(n.store.Snapshot(), model.ReleaseKey(t.App, t.Release))
	if n.agent == nil || release == nil {
		return 0, model.Errorf(model.CodeConflict, "%s has no container on this node", t.ID)
	}
	return n.agent.Exec(ctx, t, &release.Spec, spec)
}

// save makes the changes of one of this node's tasks durable.
func (n *Node) save(ctx context.Context, t *model.Task) error {
	if release := state.Releases.Get(n.store.Snapshot(), model.ReleaseKey(t.App, t.Release)); n.agent != nil && release != nil {
		return n.agent.Save(ctx, t, &release.Spec)
	}
	return nil
}

func (n *Node) openAPI(context.Context) error {
	n.logs = &tasklogs.Reader{Node: n.cfg.ID, Dir: n.cfg.Dir("agent"), Store: n.store, Client: n.dialer.BulkClient()}
	n.rpc.Handle("GET "+tasklogs.PathLogs, n.logs)
	n.shell = &shell.Server{Node: n.cfg.ID, Master: n.voter != nil, Store: n.store, Client: n.dialer.BulkClient(), Run: n.exec, Save: n.save, Runtime: n.runtime}
	n.rpc.Handle("POST "+shell.PathExec, wire.MastersOnly(n.shell))
	admission := &api.Admission{Next: core.Applied{Next: n.proposer, Store: n.store}, Store: n.store, Admit: sched.Admit, Fetch: n.fetcher.Fetch,
		Sync: n.apiCluster().Sync, Images: images.Configs{Index: images.Index{Store: n.store}, Blobs: n.blobs}}
	n.api = &api.Server{Store: n.store, Proposer: admission, Cluster: n.apiCluster(), Secrets: n.trust.Secrets, Registries: n.logins,
		AccessLog: n.accessLogs.Read, Paused: n.drains.Paused, Metrics: n.writeMetrics, Authorize: n.access.API, CheckVIP: func(address string) error { return virtualip.Check(n.cfg, address) },
		Volumes: n.volumes, Blobs: n.blobs, Answers: n.ping, Version: n.version, Upgrade: upgrader{n.levels, n.comparer}, Term: n.term, Log: n.log}
	if n.orders != nil {
		n.api.Certificates = n.orders
	}
	if n.voter != nil {
		backups := &backup.Service{Node: n.cfg.ID, Store: n.store, Proposer: n.proposer, Sync: n.core.Linearize, Term: n.term, Version: n.version,
			Keys: n.trust.Secrets, Images: n.blobs, Received: n.blobs.Store, GivenUp: images.GivenUp(n.blobs.Lost), Volumes: n.volumes, Exec: n.shell.Command, Log: n.log}
		n.api.Backups = backups
		n.voter.OnLeadership(backups.Lead)
	} else {
		passer := &access.Passer{Masters: func() []string { return n.members.MastersFrom(n.core.LeaderID()) },
			Names: n.members.MasterNames, Access: n.access, Client: n.dialer.BulkClient()}
		n.api.Pass = passer.Pass
	}
	sock := filepath.Join(n.cfg.Run, "api.sock")
	if err := os.Remove(sock); err != nil && !os.IsNotExist(err) {
		return err
	}
	ln, err := net.Listen("unix", sock)
	if err != nil {
		return err
	}
	if err := os.Chmod(sock, 0o600); err != nil {
		return err
	}
	n.dialects = n.makeDialects(admission)
	socket := n.socketHandler()
	n.part("API socket", func(ctx context.Context) error {
		srv := n.httpServer(n.forwarding(socket, ""))
		srv.ConnContext = access.AsRoot
		return serve(ctx, srv, ln)
	})
	return nil
}

// openArchives saves snapshots and the audit log to a master's disk.
func (n *Node) openArchives(context.Context) error {
	if n.voter == nil {
		return nil
	}
	n.archives = archives.New(archives.Config{Node: n.cfg, Store: n.store, Term: n.term, Sync: n.core.Linearize, Version: n.version, Log: n.log})
	n.part("archives", n.archives.Run)
	return nil
}

func (n *Node) term() uint64 { _, term := n.replica.Position(); return term }
