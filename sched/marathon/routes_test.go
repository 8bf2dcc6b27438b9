package marathon

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	raftcommand "appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

const (
	me = "me:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC"
	// web is an app with two ports, without the end of its document.
	web = `{"id":"/test/a","container":{"docker":{"image":"a","network":"BRIDGE","portMappings":[{"containerPort":80},{"containerPort":81,"name":"admin"}]}}`

	open      = `[{"host":"a-test"}]`
	withLogin = `[{"host":"a-test","basicAuth":["` + me + `"]}]`
	auth      = `"HAPROXY_0_AUTH":"realm:` + me + `"`
	refused   = "refused"
)

func currentRig(t *testing.T) *rig {
	r := newRig(t, false)
	r.Must(t, &raftcommand.InitCluster{Cluster: model.Cluster{ID: "c1", Level: raftcommand.Speaks}})
	return r
}

// put changes the app a, and checks the routes that the proxies get and what the response says.
func (r *rig) put(doc, routes, says string) {
	r.Helper()
	req, _ := http.NewRequest("PUT", r.url+"/v2/apps/test/a?force=true", strings.NewReader(strings.ReplaceAll(doc, "'", "`")))
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		r.Fatal(err)
	}
	defer res.Body.Close()
	raw, _ := io.ReadAll(res.Body)
	got, said := refused, string(raw)
	if res.StatusCode != http.StatusUnprocessableEntity {
		snap := r.Store.Snapshot()
		raw, _ = json.Marshal(state.Releases.Get(snap, model.ReleaseKey("/test/a", state.Apps.Get(snap, "/test/a").Release)).Spec.Published())
		got, said = strings.TrimSuffix(string(raw), "null"), strings.Join(res.Header.Values("Warning"), "\n")
	}
	if got != routes || !strings.Contains(said, says) || says == "" && said != "" {
		r.Errorf("%s\n got %s, %s\nwant %s, %s", doc, got, said, routes, says)
	}
}

func TestLabelsDecideWhatVisitorsReach(t *testing.T) {
	const login = `"traefik.http.middlewares.m.basicauth.users":"` + me + `"`
	for _, c := range [][3]string{
		{``, open, ""},
		{auth, withLogin, ""},
		{`"HAPROXY_0_AUTH":"me"`, refused, "no hash"},
		{`"HAPROXY_0_BACKEND_NETWORK_ALLOWED_ACL":"10.0.0.0/8"`, `[{"host":"a-test","allowIPs":["10.0.0.0/8"]}]`, ""},
		{`"HAPROXY_0_ENABLED":"false"`, "", ""},
		{`"HAPROXY_0_ENABLED":"no","HAPROXY_0_VHOST":"a"`, "", ""},
		{`"HAPROXY_GROUP":"external"`, open, ""},
		{`"HAPROXY_GROUP":"internal"`, "", "gets no route"},
		{`"HAPROXY_GROUP":"internal","HAPROXY_0_VHOST":"a"`, "", "gets no route"},
		{`"HAPROXY_GROUP":"internal,external","HAPROXY_0_GROUP":"internal","HAPROXY_0_VHOST":"a","HAPROXY_1_VHOST":"b"`, `[{"host":"b","port":1}]`, "gets no route"},
		{`"HAPROXY_GROUP":"blue","appliance.accept":"haproxy.group"`, open, ""},
		{`"HAPROXY_0_MODE":"tcp"`, "", "service port"},
		{`"HAPROXY_0_MODE":"tcp","HAPROXY_0_VHOST":"a"`, `[{"host":"a"}]`, "HAPROXY_0_MODE has no effect"},
		{`"HAPROXY_0_BALANCE":"hdr(X-A)"`, `[{"host":"a-test","balance":"header X-A"}]`, ""},
		{`"HAPROXY_0_BALANCE":"first"`, open, "HAPROXY_0_BALANCE has no effect"},
		{`"traefik.enable":"true"`, open, ""},
		{`"traefik.enable":"False"`, "", ""},
		{`"traefik.tags":"internal","traefik.frontend.rule":"Host:a"`, "", "gets no route"},
		{`"traefik.tcp.routers.a.rule":"HostSNI('*')"`, "", "no router for http"},
		{login, "", "no router for http"},
		{login + `,"traefik.http.routers.a.middlewares":"m@marathon"`, withLogin, ""},
		{`"traefik.http.routers.a.middlewares":"sso@file"`, refused, "appliance.accept"},
		{`"traefik.http.routers.a.rule":"Host('a')","traefik.http.services.a.loadbalancer.server.port":"name:admin"`, `[{"host":"a","port":1}]`, ""},
		{`"traefik.http.services.a.loadbalancer.server.port":"81"`, `[{"host":"a-test","port":1}]`, ""},
		{`"traefik.portIndex":"2"`, refused, "no such port"},
		{`"traefik.frontend.auth.basic":"` + me + `"`, withLogin, ""},
		{`"appliance.route.maintenance":"Soon.","appliance.route.denyIPs":"192.0.2.7"`, `[{"host":"a-test","denyIPs":["192.0.2.7"],"maintenance":"Soon."}]`, ""},
	} {
		doc := web + `,"labels":{` + c[0] + `}}`
		currentRig(t).put(doc, c[1], c[2])
		r := currentRig(t) // as a change, and back
		r.put(web+"}", open, "")
		r.put(doc, c[1], c[2])
		r.put(`{"labels":{}}`, open, "")
	}
	currentRig(t).put(`{"container":{"docker":{"image":"a"}},"ports":[],"labels":{"HAPROXY_0_VHOST":"a"}}`, `[{"host":"a"}]`, "has no port")
	newRig(t, false).put(web+`,"labels":{"HAPROXY_0_ENABLED":"false"}}`, refused, "older nodes")
}

func TestRoutesOfAppFilesStay(t *testing.T) {
	deploy := func(routes string) *rig {
		spec, err := model.ParseSpec([]byte(`{"image":"a","ports":[{"containerPort":80}],"routes":`+routes+`}`), model.DecodeStrict)
		if err != nil {
			t.Fatal(err)
		}
		r := currentRig(t)
		spec.ID = "/test/a"
		r.Deploy(t, spec)
		return r
	}
	r := deploy(withLogin)
	r.put(`{"cpus":0.2}`, withLogin, "")
	r.put(`{"labels":{"a":"b"}}`, withLogin, "")
	r.put(`{"labels":{"HAPROXY_0_STICKY":"true"}}`, refused, "app file")
	r.put(`{"labels":{"HAPROXY_0_VHOST":"b"}}`, `[{"host":"b"}]`, "")
	deploy(withLogin).put(`{"labels":{"HAPROXY_0_ENABLED":"false"}}`, "", "")
	r = deploy("[]")
	r.put(`{"cpus":0.2}`, "", "")
	r.put(`{"labels":{"HAPROXY_0_STICKY":"true"}}`, "", "no effect")
	r.put(`{"labels":{}}`, "", "")
}

// Older versions gave the default route to apps with such labels.
func TestOpenReleaseGetsItsRulesWithTheNextChange(t *testing.T) {
	for _, c := range [][3]string{{auth, withLogin, ""}, {`"traefik.frontend.auth.forward.address":"http://b"`, refused, "forwardauth"}} {
		spec := labeled(t, c[0])
		spec.Routes = spec.DefaultRoutes()
		r := currentRig(t)
		r.Deploy(t, *spec)
		r.put(`{"instances":2}`, open, "")
		r.put(`{"cpus":0.2}`, c[1], c[2])
	}
}

// Older versions gave routes to all groups. Labels must go on deciding about those.
func TestRoutesOfOlderVersionsInAnyGroupFollowTheirLabels(t *testing.T) {
	const group = `"HAPROXY_GROUP":"prod","HAPROXY_0_VHOST":"a"`
	for labels, want := range map[string]string{
		group:                                  `[{"host":"a"}]`,
		group + `,"HAPROXY_0_ENABLED":"false"`: "",
		group + `,"HAPROXY_0_BACKEND_NETWORK_ALLOWED_ACL":"10.0.0.7"`: `[{"host":"a","allowIPs":["10.0.0.7"]}]`,
	} {
		spec := labeled(t, group)
		spec.Routes = []model.Route{{Host: "a"}}
		r := currentRig(t)
		r.Deploy(t, *spec)
		r.put(`{"cpus":0.2}`, `[{"host":"a"}]`, "")
		r.put(`{"labels":{`+labels+`}}`, want, "")
	}
}

func TestRoutesOfOlderVersionsGetTheirRedirect(t *testing.T) {
	spec := labeled(t, `"traefik.frontend.rule":"Host:a","traefik.frontend.entryPoints":"https","traefik.frontend.headers.SSLRedirect":"true"`)
	spec.Routes = []model.Route{{Host: "a"}}
	r := currentRig(t)
	r.Deploy(t, *spec)
	r.put(`{"cpus":0.2}`, `[{"host":"a","redirect":true}]`, "")
}

// labeled returns the spec of an app with labels, without the routes that they stand for.
func labeled(t *testing.T, labels string) *model.AppSpec {
	t.Helper()
	var doc map[string]any
	dec := json.NewDecoder(strings.NewReader(web + `,"labels":{` + labels + `}}`))
	dec.UseNumber()
	if err := dec.Decode(&doc); err != nil {
		t.Fatal(err)
	}
	spec, _ := parse(doc, "/test/a")
	return spec
}
