package compose

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"appliance/raft/model"
)

const labelled = `
services:
  traefik: {image: "traefik:v3", ports: ["80:80", "443:443"]}
  web:
    image: web
    labels:
      traefik.enable: true
      traefik.http.routers.web.rule: Host(` + "`shop.example.com`, `www.example.com`) && (PathPrefix(`/api`) || PathPrefix(`/v1/`)" + `)
      traefik.http.routers.web.entrypoints: websecure
      traefik.http.routers.web.tls.certresolver: le
      traefik.http.routers.web.middlewares: all@docker
      traefik.http.routers.plain.rule: Host(` + "`shop.example.com`) && PathPrefix(`/api`" + `)
      traefik.http.routers.plain.middlewares: secure
      traefik.http.services.web.loadbalancer.server.port: 8000
      traefik.http.services.web.loadbalancer.sticky.cookie.name: lb
      traefik.http.services.web.loadbalancer.passhostheader: false
      traefik.http.middlewares.secure.redirectscheme.scheme: https
      other: label
  config:
    image: config
    labels:
      - traefik.http.middlewares.all.chain.middlewares=strip,heads,login,slow,office
      - traefik.http.middlewares.strip.stripPrefix.prefixes=/api
      - traefik.http.middlewares.login.basicauth.users=me:$$2y$$05$$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC
      - traefik.http.middlewares.slow.ratelimit.average=60
      - traefik.http.middlewares.slow.ratelimit.period=1m
      - traefik.http.middlewares.slow.ratelimit.burst=5
      - traefik.http.middlewares.office.ipallowlist.sourcerange=10.0.0.0/8, 192.0.2.7
      - traefik.http.middlewares.heads.headers.accessControlAllowOriginList=https://a.example.com
      - traefik.http.middlewares.heads.headers.accessControlAllowHeaders=*
      - traefik.http.middlewares.heads.headers.customResponseHeaders.X-Env=$$test
      - traefik.http.middlewares.heads.headers.frameDeny=true
      - traefik.http.middlewares.heads.headers.stsSeconds=3600
      - traefik.http.middlewares.heads.headers.isDevelopment=true
`

func TestTraefikLabelsBecomeRoutes(t *testing.T) {
	services, p := convert(t, labelled)
	yes := true
	route := model.Route{Port: 0, StripPrefix: "/api", ResponseHeaders: map[string]string{"x-env": "$test", "X-Frame-Options": "DENY"}, HSTS: model.Duration(time.Hour),
		BasicAuth: []string{"me:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC"}, AllowIPs: []string{"10.0.0.0/8", "192.0.2.7"},
		RateLimit: &model.RateLimit{PerSecond: 1, Burst: 4}, CORS: &model.CORS{Origins: []string{"https://a.example.com"}}, Sticky: "lb"}
	var want []model.Route
	for _, host := range []string{"shop.example.com", "www.example.com"} {
		for _, path := range []string{"/api", "/v1"} {
			r := route
			r.Host, r.Path, r.Redirect = host, path, &yes // the login is for https alone
			want = append(want, r)
		}
	}
	web := services["web"].Spec
	if got, want := asJSON(t, web.Routes), asJSON(t, want); got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
	if asJSON(t, web.Labels) != `{"other":"label"}` || web.Ports[0].ContainerPort != 8000 {
		t.Errorf("labels %v, ports %v", web.Labels, web.Ports)
	}
	if s := services["traefik"].Spec; len(s.Routes) > 0 || s.Ports[0].Public+s.Ports[1].Public > 0 {
		t.Errorf("traefik takes the ports of the proxy: %+v", s)
	}
	warnings := strings.Join(p.Warnings, "\n")
	for _, want := range []string{"passhostheader has no effect", "headers.isdevelopment has no effect", "traefik: port 80 stays"} {
		if !strings.Contains(warnings, want) {
			t.Errorf("no warning %q in\n%s", want, warnings)
		}
	}
}

func asJSON(t *testing.T, v any) string {
	t.Helper()
	raw, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// What a service would be less safe without is refused, unless its owner accepts that.
func TestTraefikLabelsThatCannotBeConverted(t *testing.T) {
	for label, want := range map[string]string{
		"traefik.http.routers.a.middlewares=m,n\",\"traefik.http.routers.a.rule=Host(`a`)\",\"traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8\",\"traefik.http.middlewares.n.ipallowlist.sourcerange=10.1.0.0/16": "another one of the route",
		"traefik.http.routers.a.middlewares=m\",\"traefik.http.routers.a.rule=Host(`a`)\",\"traefik.http.middlewares.m.basicauth.usersfile=/users":                                                                              "names no users",
		"traefik.http.routers.a.middlewares=m,n\",\"traefik.http.routers.a.rule=Host(`a`)\",\"traefik.http.middlewares.m.redirectregex.regex=a\",\"traefik.http.middlewares.n.redirectregex.regex=b":                            "another one of the route",
		"traefik.http.routers.a.middlewares=m\",\"traefik.http.routers.a.rule=Host(`a`)\",\"traefik.http.middlewares.m.stripprefix.prefixes=/b,/c":                                                                              "several prefixes",
		"traefik.http.services.a.loadbalancer.server.scheme=https":                                                                                   "traefik.scheme",
		"traefik.http.routers.a.rule=Host(`a`)\",\"traefik.http.routers.a.entrypoints=internal,web-lan":                                              "traefik.entrypoints",
		"traefik.http.routers.a.rule=HostRegexp(`a|b`)":                                                                                              "traefik.rule",
		"traefik.http.routers.a.rule=Host(`a`) && ClientIP(`10.0.0.0/8`)":                                                                            "traefik.rule",
		"traefik.http.routers.a.rule=Host(`a`":                                                                                                       "a ) is missing",
		"traefik.http.routers.a.middlewares=login@file\",\"traefik.http.routers.a.rule=Host(`a`)":                                                    "traefik.middleware",
		"traefik.http.routers.a.middlewares=m\",\"traefik.http.routers.a.rule=Host(`a`)\",\"traefik.http.middlewares.m.forwardAuth.address=http://x": "traefik.forwardauth",
	} {
		file := `services: {a: {image: a, labels: ["` + label + `"]}}`
		_, err := Convert(load(t, write(t, "compose.yaml", file), "compose.yaml"), here)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", label, err, want)
		}
		if strings.HasPrefix(want, "traefik.") {
			if _, p := convert(t, "x-appliance: {accept: ["+want+"]}\n"+file); len(p.Warnings) == 0 {
				t.Errorf("%s: no warning", label)
			}
		}
	}
}

func TestMiddlewaresOfEntryPointsAreRefused(t *testing.T) {
	const field = "traefik.entrypoints.middlewares"
	for _, setting := range []string{"command: [--entryPoints.web.http.middlewares=auth@docker]", "environment: {TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES: auth}"} {
		file := "services: {traefik: {image: traefik, " + setting + "}, a: {image: a, labels: [\"traefik.http.routers.a.rule=Host(`a`)\"]}}"
		if _, err := Convert(load(t, write(t, "compose.yaml", file), "compose.yaml"), here); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: %v", setting, err)
		}
		convert(t, "x-appliance: {accept: ["+field+"]}\n"+file)
	}
}

// The forms that people have in their files, with what they mean.
func TestWhatTraefikHidesGetsNoRoute(t *testing.T) {
	for setting, want := range map[string]int{`command: ["--providers.docker.exposedByDefault=false"]`: 0,
		`environment: {TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT: "false"}`: 0, `command: ["--providers.docker"]`: 1} {
		router := "traefik.http.routers.a.rule=Host(`a`)"
		services, _ := convert(t, `services: {proxy: {image: traefik, `+setting+`}, a: {image: a, labels: ["`+router+`"]}, b: {image: a, labels: ["`+router+
			" && PathPrefix(`/b`)"+`", traefik.enable=true]}}`)
		if a, b := services["a"].Spec.Routes, services["b"].Spec.Routes; len(a) != want || len(b) != 1 {
			t.Errorf("%s: %v, %v", setting, a, b)
		}
	}
}

func TestRedirectOfAnEntryPoint(t *testing.T) {
	for proxy, want := range map[string]bool{`image: "traefik:v3", command: ["--entryPoints.web.http.redirections.entryPoint.to=websecure"]`: true,
		`image: "traefik@sha256:` + strings.Repeat("0", 64) + `", environment: {TRAEFIK_ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_TO: ":443"}`: true,
		`image: traefik`: false} {
		services, _ := convert(t, `services: {proxy: {`+proxy+`}, a: {image: a, labels: ["traefik.http.routers.a.rule=Host(`+"`a`"+`)"]}}`)
		if routes := services["a"].Spec.Routes; len(routes) != 1 || (routes[0].Redirect != nil) != want {
			t.Errorf("%s: %+v", proxy, routes)
		}
	}
}

func TestOwnLabelsNamePortsOfContainers(t *testing.T) {
	services, _ := convert(t, `services: {a: {image: a, expose: [80], labels: [appliance.route.host=a, appliance.route.port=8080]}}`)
	if spec := services["a"].Spec; len(spec.Routes) != 1 || spec.Ports[spec.Routes[0].Port].ContainerPort != 8080 {
		t.Errorf("%+v, %+v", spec.Routes, spec.Ports)
	}
}

func TestFormsOfTraefikLabels(t *testing.T) {
	yes := true
	for _, c := range []struct {
		labels string
		want   []model.Route
	}{
		{"routers.a.rule=Host(`a`);routers.a.service=b@docker;services.b.loadbalancer.server.port=81;services.c.loadbalancer.server.port=82", []model.Route{{Host: "a", Port: 1}}},
		{"routers.a.rule=Host(`a`);services.a.loadbalancer.sticky.cookie.secure=true", []model.Route{{Host: "a", Sticky: "sticky"}}},
		{"routers.a.rule=Host(`a`);routers.a.entrypoints=internal,web_secure", []model.Route{{Host: "a"}}},
		{"routers.a.rule=Host(`a`);services.a.loadbalancer.sticky.cookie=false", []model.Route{{Host: "a"}}},
		{"routers.a.rule=HostRegexp(`{host:.+}`);routers.a.middlewares=m;middlewares.m.redirectscheme.scheme=https", []model.Route{{Host: "*", Redirect: &yes}}},
		{"routers.a.rule=hostregexp(`{sub:[a-z]+}.example.com`)", []model.Route{{Host: "*.example.com"}}},
		{"routers.a.rule=HostRegexp(`^.+\\\\.example\\\\.com$$`) && pathprefix(`/a`)", []model.Route{{Host: "*.example.com", Path: "/a"}}},
		{"routers.a.rule=Host(`a`) && (PathPrefix(`/b`) || PathPrefix(`/c/d`));routers.a.middlewares=m;middlewares.m.stripprefix.prefixes=/b,/c", []model.Route{
			{Host: "a", Path: "/b", StripPrefix: "/b"}, {Host: "a", Path: "/c/d", StripPrefix: "/c"}}},
		{"routers.a.rule=Host(`a`);routers.a.middlewares=m;middlewares.m.ratelimit.average=60;middlewares.m.ratelimit.period=60", []model.Route{
			{Host: "a", RateLimit: &model.RateLimit{PerSecond: 1}}}},
		{"routers.a.rule=Host(`a`);routers.a.middlewares=m,n;middlewares.m.headers.customrequestheaders.x=1;middlewares.n.headers.customrequestheaders.y=2", []model.Route{
			{Host: "a", RequestHeaders: map[string]string{"x": "1", "y": "2"}}}},
	} {
		labels := `"traefik.http.` + strings.ReplaceAll(c.labels, ";", `","traefik.http.`) + `"`
		services, _ := convert(t, `services: {a: {image: a, expose: ["80"], labels: [`+labels+`]}}`)
		if got, want := asJSON(t, services["a"].Spec.Routes), asJSON(t, c.want); got != want {
			t.Errorf("%s: %s\nwant %s", c.labels, got, want)
		}
	}
}

const (
	hash = "me:$$2y$$05$$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC"
	// office has a router for the host a with a list of addresses.
	office = "\"traefik.http.routers.a.rule=Host(`a`)\", traefik.http.routers.a.middlewares=m, traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8"
)

func TestRouterWithoutPortGetsTheLowest(t *testing.T) {
	for _, c := range []struct {
		file  string
		image []string
		want  int // 0: a warning
	}{
		{"", []string{"443/tcp", "53/udp", "80/tcp"}, 80},
		{`ports: ["2222:2222"],`, []string{"1000/tcp", "2222/tcp"}, 1000},
		{`expose: ["9000", "8000"],`, nil, 8000},
		{`x-appliance: {priority: 1},`, []string{"443/tcp", "80/tcp"}, 80},
		{"", []string{"53/udp"}, 0},
		{"", nil, 0},
	} {
		services, _ := convert(t, "services: {a: {image: a, "+c.file+" labels: ["+office+"]}}")
		s := services["a"]
		s.Complete(c.image, nil, nil)
		if warned := strings.Contains(strings.Join(s.Warnings(), "\n"), "names a TCP port"); warned != (c.want == 0) {
			t.Errorf("%+v: warnings %q", c, s.Warnings())
		} else if !warned && s.Spec.Ports[s.Spec.Routes[0].Port].ContainerPort != c.want {
			t.Errorf("%+v: port %d of %v", c, s.Spec.Routes[0].Port, s.Spec.Ports)
		}
	}
}

func TestWaysAroundProtectedRoutes(t *testing.T) {
	for file, want := range map[string]string{
		`ports: ["8000:8000"]`: "port 8000 is open to everybody",
		`ports: ["80:8000"]`:   "port 80 is open for all other host names",
		`expose: ["8000"]`:     "",
	} {
		services, _ := convert(t, "services: {a: {image: a, "+file+", labels: ["+office+"]}}")
		s := services["a"]
		if got := strings.Join(s.Warnings(), "\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: %q", file, got)
		}
	}
	for _, labels := range []string{strings.Replace(office, "Host(`a`)", "PathPrefix(`/`)", 1), `"appliance.route.basicAuth=` + hash + `"`} {
		services, _ := convert(t, `services: {a: {image: a, ports: ["80:8000"], labels: [`+labels+"]}}")
		if s := services["a"].Spec; len(s.Routes) != 1 || s.Routes[0].Host != "*" || !guarded(s.Routes[0]) || len(s.Labels) > 0 {
			t.Errorf("%s: %s, labels %v", labels, asJSON(t, s.Routes), s.Labels)
		}
	}
	for file, want := range map[string]string{
		"a: {image: a, x-appliance: {routes: [{host: a}]}, labels: [" + office + "]}":                                                                             "labels.routes",
		`a: {image: a, ports: ["80:80"], labels: ["HAPROXY_0_AUTH=realm:` + hash + `"]}`:                                                                          "need HAPROXY_0_VHOST",
		"a: {image: a, labels: [traefik.http.routers.a.service=b, " + office + "]}, b: {image: b, labels: [traefik.http.services.b.loadbalancer.server.port=80]}": "traefik.service",
	} {
		if _, err := Convert(load(t, write(t, "compose.yaml", "services: {"+file+"}"), "compose.yaml"), here); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", file, err, want)
		}
	}
}
