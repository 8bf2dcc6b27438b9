package labels

import (
	"encoding/json"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"appliance/raft/model"
)

// read reads labels, one in each line. R., S. and M. stand for Traefik's prefixes, ' for `. The middleware
// login is defined elsewhere.
func read(text string) Result {
	text = strings.NewReplacer("R.", traefikRouter, "S.", traefikService, "M.", traefikMiddleware, "'", "`").Replace(text)
	app := App{Labels: map[string]string{}, Ports: 2, Host: "app-test", Others: []map[string]string{{traefikMiddleware + "login.basicauth.users": "me:x"}},
		Port: func(text string) (int, error) { return strconv.Atoi(strings.TrimPrefix(text, "index:")) }}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		app.Labels[name] = value
	}
	return Read(app)
}

// routes parses them as an app file has them. A port that is not named is AnyPort.
func routes(t *testing.T, text string) (out []model.Route) {
	t.Helper()
	var all []json.RawMessage
	if err := json.Unmarshal([]byte("["+text+"]"), &all); err != nil {
		t.Fatal(err)
	}
	for _, raw := range all {
		r := model.Route{Port: AnyPort}
		if err := model.DecodeStrict(raw, &r); err != nil {
			t.Fatal(err)
		}
		out = append(out, r)
	}
	return out
}

func TestRoutesOfLabels(t *testing.T) {
	for _, c := range []struct{ name, labels, routes, warning string }{
		{"none", "other=1", `{"host":"app-test"}`, ""},
		{"marathon-lb", `HAPROXY_0_VHOST=a.example.com, B.example.com
			HAPROXY_0_PATH=/api
			HAPROXY_0_REDIRECT_TO_HTTPS=true
			HAPROXY_0_USE_HSTS=true
			HAPROXY_0_STICKY=true
			HAPROXY_0_BALANCE=leastconn
			HAPROXY_0_AUTH=realm:me:$2y$05$x
			HAPROXY_0_SSL_CERT=/a`,
			`{"host":"a.example.com","port":0,"path":"/api","redirect":true,"hsts":"4380h","sticky":"mesosphere_server_id","balance":"least_conn","basicAuth":["me:$2y$05$x"]},
			{"host":"b.example.com","port":0,"path":"/api","redirect":true,"hsts":"4380h","sticky":"mesosphere_server_id","balance":"least_conn","basicAuth":["me:$2y$05$x"]}`, "HAPROXY_0_SSL_CERT has no effect"},
		{"paths of marathon-lb", `HAPROXY_1_VHOST=a
			HAPROXY_1_PATH=-i /b /c
			HAPROXY_1_HTTP_BACKEND_PROXYPASS_PATH=/b
			HAPROXY_1_HTTP_BACKEND_REDIR=/start
			HAPROXY_1_BACKEND_NETWORK_ALLOWED_ACL=10.0.0.7 10.1.0.0/16`,
			`{"host":"a","port":1,"path":"/b","stripPrefix":"/b","allowIPs":["10.0.0.7","10.1.0.0/16"],"redirectTo":{"regex":"^(https?://[^/]+)/(\\?.*)?$","url":"${1}/start","permanent":true}},
			{"host":"a","port":1,"path":"/c","stripPrefix":"/b","allowIPs":["10.0.0.7","10.1.0.0/16"],"redirectTo":{"regex":"^(https?://[^/]+)/(\\?.*)?$","url":"${1}/start","permanent":true}}`, ""},
		{"a port beyond the app's", "HAPROXY_2_AUTH=r:me:x", `{"host":"app-test"}`, "HAPROXY_2_AUTH has no effect"},
		{"both for the default route", "S.a.loadbalancer.server.port=1\nHAPROXY_1_AUTH=r:me:x", `{"host":"app-test","port":1,"basicAuth":["me:x"]}`, ""},
		{"one proxy is off", "traefik.enable=false\nR.a.rule=Host('a')\nHAPROXY_0_VHOST=b", `{"host":"b","port":0}`, ""},
		{"strategy", "R.a.rule=Host('a')\nS.a.loadbalancer.strategy=p2c", `{"host":"a","balance":"least_conn"}`, ""},
		{"a name that the app trusts", "R.a.middlewares=m\nM.m.basicauth.users=me:x\nM.m.basicauth.headerfield=X-User",
			`{"host":"app-test","basicAuth":["me:x"],"requestHeaders":{"X-User":""}}`, "headerfield has no effect"},
		{"a redirect serves nobody", `R.a.rule=Host('a')
			R.a.tls=true
			R.a.middlewares=login
			R.all.rule=HostRegexp('.+')
			R.all.entrypoints=web
			R.all.middlewares=m
			M.m.redirectscheme.scheme=https`, `{"host":"a","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"nor does it if an entry point has TLS", `R.a.rule=Host('a')
			R.a.middlewares=login
			R.0.rule=HostRegexp('.+')
			R.0.entrypoints=web
			R.0.middlewares=m
			M.m.redirectscheme.scheme=https`, `{"host":"a","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"behind another proxy it does", "R.a.rule=Host('a')\nR.a.entrypoints=web\nR.a.middlewares=m\nM.m.redirectscheme.scheme=https\nR.b.rule=Host('b')",
			`{"host":"b"},{"host":"a","redirect":true}`, ""},
		{"version 1 has one order", "traefik.frontend.rule=PathPrefixStrip:/a;AddPrefix:/b", `{"host":"*","path":"/a","stripPrefix":"/a","addPrefix":"/b"}`, ""},
		{"a router without a service serves nobody", `R.www.rule=Host('www.a')
			R.www.service=noop@internal
			R.www.middlewares=m
			M.m.redirectregex.regex=^https://www
			M.m.redirectregex.replacement=https://b
			R.all.rule=HostRegexp('.+')
			R.all.service=noop@internal
			R.all.middlewares=n
			M.n.redirectscheme.scheme=https`, `{"host":"www.a","redirect":true,"redirectTo":{"regex":"^https://www","url":"https://b","only":true}}`, ""},
		{"nor does one with a pattern for the scheme", "R.b.rule=Host('a')\nR.a.rule=Host('a')\nR.a.service=noop@internal\nR.a.middlewares=m\nM.m.redirectregex.regex=^http://(.*)\nM.m.redirectregex.replacement=https://$1",
			`{"host":"a","redirect":true}`, ""},
		{"a login beside a redirect stays", "R.a.rule=Host('a') && PathPrefix('/b/')\nR.a.entrypoints=web\nR.a.middlewares=m,login\nM.m.redirectscheme.scheme=https\nR.b.rule=Host('a') && PathPrefix('/b/c')",
			`{"host":"a","path":"/b","redirect":true,"basicAuth":["me:x"]},{"host":"a","path":"/b/c"}`, ""},
		{"one proxy that redirects is enough", "R.a.rule=Host('a')\nR.a.middlewares=m\nM.m.redirectscheme.scheme=https\nHAPROXY_0_VHOST=a\nHAPROXY_0_REDIRECT_TO_HTTPS=false",
			`{"host":"a","redirect":true}`, ""},
		{"for WebSockets", "R.a.middlewares=m\nM.m.headers.customrequestheaders.Connection=Upgrade\nM.m.headers.customrequestheaders.Upgrade=websocket",
			`{"host":"app-test"}`, "connection has no effect"},
		{"another host for the app", "R.a.middlewares=m\nM.m.headers.customrequestheaders.Host=b", `{"host":"app-test"}`, "host has no effect"},
		{"credentials for all origins", "R.a.middlewares=m\nM.m.headers.accessControlAllowOriginList=*\nM.m.headers.accessControlAllowCredentials=true",
			`{"host":"app-test","cors":{"origins":["*"],"methods":[],"headers":[],"expose":[]}}`, "credentials has no effect"},
		{"another port for https", "R.a.middlewares=m\nM.m.redirectscheme.scheme=https\nM.m.redirectscheme.port=8443", `{"host":"app-test","redirect":true}`, "port has no effect"},
		{"several patterns", "R.a.middlewares=m\nM.m.stripprefixregex.regex=/a+,/b+", `{"host":"app-test","replacePath":{"regex":"^(?:/a+|/b+)"}}`, ""},
		{"tls that is off", "R.a.tls=false\nR.b.tls=true\nR.b.middlewares=login", `{"host":"app-test","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"an entry point that is not secure", "R.a.entrypoints=web-insecure\nR.b.entrypoints=web-secure\nR.b.middlewares=login", `{"host":"app-test","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"a login for https alone", "R.a.tls.certresolver=le\nR.a.middlewares=login", `{"host":"app-test","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"the same in version 1", "traefik.frontend.entryPoints=https\ntraefik.frontend.auth.basic=me:x", `{"host":"app-test","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"a router for http redirects its own places", "R.a.rule=Host('a', 'b')\nR.a.tls=true\nR.b.rule=Host('a')\nR.b.middlewares=m\nM.m.redirectscheme.scheme=https",
			`{"host":"a","redirect":true},{"host":"b"}`, ""},
		{"a router for all entry points keeps its login", "R.a.rule=Host('a')\nR.a.entrypoints=websecure\nR.b.rule=Host('a') && PathPrefix('/b/')\nR.b.middlewares=m,login\nM.m.redirectscheme.scheme=https",
			`{"host":"a"},{"host":"a","path":"/b","redirect":true,"basicAuth":["me:x"]}`, ""},
		{"a login for both", "R.a.entrypoints=web,websecure\nR.a.middlewares=login", `{"host":"app-test","basicAuth":["me:x"]}`, ""},
		{"a redirect among headers", "traefik.frontend.headers.SSLRedirect=true", `{"host":"app-test","redirect":true}`, ""},
		{"a private name in another word", "HAPROXY_GROUP=external-loadbalancer\ntraefik.tags=poland,international", `{"host":"app-test"}`, ""},
		{"and beside one", "HAPROXY_GROUP=web-lan-balancer", ``, "gets no route"},
		{"what is always so", "S.a.loadbalancer.passHostHeader=true\nS.a.loadbalancer.sticky.cookie.httpOnly=true", `{"host":"app-test","sticky":"sticky"}`, ""},
		{"what is never so", "S.a.loadbalancer.sticky.cookie.httpOnly=false", `{"host":"app-test","sticky":"sticky"}`, "httponly has no effect"},
		{"the same in version 1", "traefik.frontend.passHostHeader=false", `{"host":"app-test"}`, "passhostheader has no effect"},
		{"a port that is no position", "appliance.route.port=index:1", `{"host":"app-test","port":1}`, ""},
		{"two ports for one place", "R.a.service=a\nR.b.service=b\nS.a.loadbalancer.server.port=0\nS.b.loadbalancer.server.port=1", `{"host":"app-test","port":0}`, "b has no effect"},
		{"HSTS for all below", "R.a.middlewares=m\nM.m.headers.stsSeconds=60\nM.m.headers.stsIncludeSubdomains=true\nM.m.headers.stsPreload=true",
			`{"host":"app-test","hsts":"1m","responseHeaders":{"Strict-Transport-Security":"max-age=60; includeSubDomains; preload"}}`, ""},
		{"redirects of marathon-lb", "HAPROXY_0_VHOST=a\nHAPROXY_0_REDIRECT_TO_HTTPS=false\nHAPROXY_0_HTTP_BACKEND_REDIR=https://b/",
			`{"host":"a","port":0,"redirect":false,"redirectTo":{"regex":"^(https?://[^/]+)/(\\?.*)?$","url":"https://b/","permanent":true}}`, ""},
		{"text prefix", "R.a.rule=Host('a')\nR.b.rule=Host('a') && PathPrefix('/admin')\nR.b.middlewares=login",
			`{"host":"a"},{"host":"a","path":"/admin","textPrefix":true,"basicAuth":["me:x"]}`, ""},
		{"text prefix of marathon-lb", "HAPROXY_0_VHOST=a\nHAPROXY_0_PATH=/admin\nHAPROXY_0_AUTH=r:me:x\nR.a.rule=Host('a')",
			`{"host":"a"},{"host":"a","port":0,"path":"/admin","textPrefix":true,"basicAuth":["me:x"]}`, ""},
		{"whole segment", "R.a.rule=Host('a')\nR.b.rule=Host('a') && PathPrefix('/admin/')\nR.b.middlewares=login",
			`{"host":"a"},{"host":"a","path":"/admin","basicAuth":["me:x"]}`, ""},
		{"an open path below a login", "R.a.rule=Host('a')\nR.a.middlewares=login\nR.b.rule=Host('a') && PathPrefix('/hook')",
			`{"host":"a","basicAuth":["me:x"]},{"host":"a","path":"/hook"}`, ""},
		{"exact paths", "R.a.rule=Host('a')\nR.a.middlewares=login\nR.b.rule=Host('a') && (Path('/') || Path('/up', '/up/'))",
			`{"host":"a","basicAuth":["me:x"]},{"host":"a","path":"/","exactPath":true},{"host":"a","path":"/up","exactPath":true},{"host":"a","path":"/up/","exactPath":true}`, ""},
		{"a login for one", "R.a.rule=PathPrefix('/b/c')\nR.b.rule=Path('/b')\nR.b.priority=99\nR.b.middlewares=login",
			`{"host":"*","path":"/b/c"},{"host":"*","path":"/b","exactPath":true,"basicAuth":["me:x"]}`, ""},
		{"one of version 1", "traefik.frontend.rule=Path:/a", `{"host":"*","path":"/a","exactPath":true}`, ""},
		{"accepted", "R.a.rule=Method('GET')\nappliance.accept=traefik.rule", ``, "traefik.rule has no effect"},
		{"version 1", `traefik.frontend.rule=Host:a, b; PathPrefixStrip: /c
			traefik.portIndex=1
			traefik.frontend.entryPoints=http,https
			traefik.frontend.redirect.entryPoint=https
			traefik.frontend.auth.basic=me:x,you:y
			traefik.frontend.whiteList.sourceRange=10.0.0.0/8
			traefik.frontend.headers.customRequestHeaders=A: b||C:d:e
			traefik.frontend.headers.STSSeconds=60
			traefik.frontend.rateLimit.extractorFunc=client.ip
			traefik.frontend.rateLimit.rateSet.x.period=10
			traefik.frontend.rateLimit.rateSet.x.average=20
			traefik.backend.loadbalancer.stickiness=true
			traefik.backend.maxconn.amount=5`,
			`{"host":"a","path":"/c","port":1,"redirect":true,"hsts":"1m","stripPrefix":"/c","basicAuth":["me:x","you:y"],"allowIPs":["10.0.0.0/8"],"requestHeaders":{"A":"b","C":"d:e"},"rateLimit":{"perSecond":2},"maxInFlightTotal":5,"sticky":"sticky"},
			{"host":"b","path":"/c","port":1,"redirect":true,"hsts":"1m","stripPrefix":"/c","basicAuth":["me:x","you:y"],"allowIPs":["10.0.0.0/8"],"requestHeaders":{"A":"b","C":"d:e"},"rateLimit":{"perSecond":2},"maxInFlightTotal":5,"sticky":"sticky"}`,
			""},
		{"requests at the same time", "R.a.middlewares=m,n\nM.m.inflightreq.amount=9\nM.n.inflightreq.amount=2\nM.n.inflightreq.sourcecriterion.ipstrategy.depth=1",
			`{"host":"app-test","maxInFlight":2,"maxInFlightTotal":9}`, ""},
		{"segments", "traefik.frontend.auth.basic.users=me:x\ntraefik.a.frontend.rule=Host:a\ntraefik.b.frontend.rule=Host:b\ntraefik.b.portIndex=1",
			`{"host":"a","basicAuth":["me:x"]},{"host":"b","port":1,"basicAuth":["me:x"]}`, ""},
		{"a value of one's own beside a switch", "R.a.middlewares=m\nM.m.headers.framedeny=true\nM.m.headers.customframeoptionsvalue=SAMEORIGIN",
			`{"host":"app-test","responseHeaders":{"X-Frame-Options":"SAMEORIGIN"}}`, ""},
		{"only a port of version 1", "traefik.portIndex=1", `{"host":"app-test","port":1}`, ""},
		{"own labels for all and for one", `R.web.rule=Host('a') || Host('b')
			R.web.middlewares=m
			M.m.headers.framedeny=true
			HAPROXY_1_VHOST=c
			appliance.route.timeout=5m
			appliance.routes.web.responseHeaders.X-Frame-Options=SAMEORIGIN
			appliance.routes.1.timeout=1s
			appliance.routes.new.host=d
			appliance.routes.new.rateLimit=3`,
			`{"host":"a","timeout":"5m","responseHeaders":{"x-frame-options":"SAMEORIGIN"}},{"host":"b","timeout":"5m","responseHeaders":{"x-frame-options":"SAMEORIGIN"}},
			{"host":"c","port":1,"timeout":"1s"},{"host":"d","timeout":"5m","rateLimit":{"perSecond":3}}`, ""},
		{"own labels publish nothing that is off", "HAPROXY_0_ENABLED=false\nappliance.route.timeout=1s", ``, "timeout has no effect"},
	} {
		got := read(c.labels)
		if warnings := strings.Join(got.Warnings, "\n"); len(got.Refusals) > 0 || !strings.Contains(warnings, c.warning) || c.warning == "" && warnings != "" {
			t.Errorf("%s: refusals %v, warnings %q", c.name, got.Refusals, got.Warnings)
		}
		if !reflect.DeepEqual(got.Routes, routes(t, c.routes)) {
			raw, _ := json.Marshal(got.Routes)
			t.Errorf("%s: %s\nwant %s", c.name, raw, c.routes)
		}
	}
}

// A field that is added to routes belongs here, too.
func TestOwnLabelsSetEveryField(t *testing.T) {
	got := read(strings.ReplaceAll(`
		host=a
		path=/b
		port=1
		redirect=false
		hsts=1h
		redirectTo=https://b
		redirectTo.permanent=true
		stripPrefix=/b
		replacePath.regex=^/c
		replacePath.replacement=/d
		addPrefix=/e
		requestHeaders.Cookie=
		responseHeaders.X-A.b=c
		timeout=5m
		maxBody=0.5
		allowIPs=10.0.0.0/8, 192.0.2.7
		denyIPs=10.0.0.7
		basicAuth=me:x
		cors=https://a
		cors.maxAge=1h
		maintenance=Back at ten, or so.
		rateLimit=10
		rateLimit.burst=5
		maxInFlight=3
		maxInFlightTotal=9
		textPrefix=true
		exactPath=true
		sticky=lb
		balance=header X-Tenant`, "\t\t", ownAll))
	want := routes(t, `{"host":"a","path":"/b","port":1,"redirect":false,"hsts":"1h","redirectTo":{"url":"https://b","permanent":true},"stripPrefix":"/b",
		"replacePath":{"regex":"^/c","replacement":"/d"},"addPrefix":"/e","requestHeaders":{"cookie":""},"responseHeaders":{"x-a.b":"c"},"timeout":"5m","maxBody":0.5,
		"allowIPs":["10.0.0.0/8","192.0.2.7"],"denyIPs":["10.0.0.7"],"basicAuth":["me:x"],"cors":{"origins":["https://a"],"maxAge":"1h"},"maintenance":"Back at ten, or so.",
		"rateLimit":{"perSecond":10,"burst":5},"maxInFlight":3,"maxInFlightTotal":9,"textPrefix":true,"exactPath":true,"sticky":"lb","balance":"header X-Tenant"}`)
	if !reflect.DeepEqual(got, Result{Routes: want}) {
		t.Errorf("%+v", got)
	}
	for i, v := 0, reflect.ValueOf(want[0]); i < v.NumField(); i++ {
		if v.Field(i).IsZero() {
			t.Errorf("no label sets %s", v.Type().Field(i).Name)
		}
	}
}

func TestRefusedLabels(t *testing.T) {
	for labels, want := range map[string]string{
		"R.a.rule=Host('a')\nR.b.rule=Host('a')\nR.b.middlewares=login":                                         "let in different visitors",
		"R.a.rule=Host('a')\nR.a.tls=true\nHAPROXY_0_VHOST=a\nHAPROXY_0_AUTH=r:me:x":                            "let in different visitors",
		"R.a.rule=Host('a')\nR.b.rule=PathPrefix('/admin')\nR.b.middlewares=login":                              "traefik.priority",
		"R.a.rule=Host('a') && PathPrefix('/api')\nR.b.rule=Host('a')\nR.b.middlewares=login\nR.b.priority=100": "traefik.priority",
		"R.a.rule=Path('/a')\nR.b.rule=PathPrefix('/a')\nR.b.middlewares=login":                                 "traefik.priority",
		"R.a.rule=Host('a')\nR.b.rule=Path('/admin')\nR.b.middlewares=login":                                    "traefik.priority",
		"R.a.rule=Path('/admin.php')\nR.b.rule=PathPrefix('/admin')\nR.b.middlewares=login":                     "traefik.priority",
		"R.a.tls.options=mtls@file":                                                               "traefik.tls.options",
		"R.a.rule=PathPrefix('/{p:(a|b)}')":                                                       "traefik.rule",
		"R.a.middlewares=m,n\nM.m.addprefix.prefix=/a\nM.n.stripprefix.prefixes=/a":               "traefik.order",
		"R.a.service=api@internal":                                                                "traefik.service",
		"R.a.middlewares=m\nM.m.chain.middlewares=m,m,m,m":                                        "names itself",
		"R.a.rule=Host('a')\nS.b.loadbalancer.server.port=0\nS.c.loadbalancer.server.port=1":      "several Traefik services",
		"traefik.frontend.auth.forward.address=http://a":                                          "traefik.forwardauth",
		"traefik.frontend.auth.digest.users=a:b:c":                                                "traefik.digestauth",
		"traefik.frontend.auth.basic.usersFile=/a":                                                "names no users",
		"traefik.frontend.rule=Host:a;Method:GET":                                                 "traefik.rule",
		"traefik.protocol=https":                                                                  "traefik.scheme",
		"HAPROXY_0_BACKEND_HTTP_OPTIONS=http-request deny if { path /a }":                         "haproxy.template",
		"HAPROXY_0_VHOST=" + words50("a") + "\nHAPROXY_0_PATH=" + words50("/"):                    "combinations",
		"appliance.route.basicAut=me:x":                                                           "names no field",
		"appliance.route.requestHeaders=a":                                                        "names no field",
		"appliance.route.basicAuth=":                                                              "is empty",
		"appliance.route.timeout=soon":                                                            "not a time",
		"appliance.route.maxInFlight=1.5":                                                         "not a number",
		"R.a.rule=Host('a')\nR.b.rule=Host('a')\nR.b.tls=true\nappliance.routes.a.basicAuth=me:x": "no route of its own",
		"appliance.route.host=a\nHAPROXY_0_MODE=tcp\nHAPROXY_0_AUTH=r:me:x":                       "need HAPROXY_0_VHOST",
		"R.a.rule=Host('a')\nHAPROXY_0_AUTH=r:me:x":                                               "need HAPROXY_0_VHOST",
		"appliance.routes.wep.basicAuth=me:x":                                                     "there is no route wep",
	} {
		if got := read(labels).Refusals; len(got) != 1 || !strings.Contains(got[0].Text, want) {
			t.Errorf("%s: %v, want %s", labels, got, want)
		}
	}
}

func words50(prefix string) (out string) {
	for i := range 50 {
		out += prefix + strconv.Itoa(i) + " "
	}
	return out
}

func FuzzTraefikRule(f *testing.F) {
	f.Add("Host(`a`, `b`) && (PathPrefix(`/c`) || PathPrefix(\"/d\"))")
	f.Add("(Host(`a`) || \f(Host(`b`")
	f.Fuzz(func(t *testing.T, rule string) {
		places, err := parseRule(rule)
		for _, p := range places {
			if err == nil && (p.host == "" || strings.ToLower(p.host) != p.host) {
				t.Errorf("%q: %+v", rule, places)
			}
		}
	})
}
