package lb

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"appliance/raft/model"
)

// rules sends host "app" to backends by a route with rules.
func (in *ingress) rules(t testing.TB, r model.Route, backends ...Backend) {
	t.Helper()
	tab, err := NewTable([]Route{{Host: "app", Service: "svc", Rules: &r}}, []Service{{Name: "svc", Backends: backends}})
	if err != nil {
		t.Fatal(err)
	}
	in.Swap(tab)
}

func TestRedirectTo(t *testing.T) {
	in := startIngress(t, Server{})
	in.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	b, _ := backend(t, "a", named("a"))
	for _, c := range []struct {
		rule model.RedirectTo
		path string
		want string // status and address
	}{
		{model.RedirectTo{URL: "https://new.example.com"}, "/a%2Fb?c=d", "307 https://new.example.com/a%2Fb?c=d"},
		{model.RedirectTo{URL: "https://new.example.com/", Permanent: true}, "/a?c=d", "308 https://new.example.com/"},
		{model.RedirectTo{URL: "https://new.example.com/$2?from=$1", Regex: "^http://([^/]+)/old/(.*)"}, "/old/x", "307 https://new.example.com/x?from=app"},
		{model.RedirectTo{URL: "https://new.example.com/$1", Regex: "^http://app/old/(.*)"}, "/other", "200 "},
		{model.RedirectTo{URL: "http://app"}, "/itself", "200 "},
		{model.RedirectTo{URL: "https://new.example.com/$1", Regex: "^http://app/old/(.*)", Only: true}, "/old/x", "307 https://new.example.com/x"},
		{model.RedirectTo{URL: "https://new.example.com/$1", Regex: "^http://app/old/(.*)", Only: true}, "/other", "404 "},
		{model.RedirectTo{URL: "http://app", Only: true}, "/itself", "404 "},
	} {
		in.rules(t, model.Route{RedirectTo: &c.rule}, b)
		resp, err := in.http.Do(in.request(t, "GET", c.path, nil))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Location")); got != c.want {
			t.Errorf("%+v: %s leads to %s, want %s", c.rule, c.path, got, c.want)
		}
	}
}

func TestPathsAreRewritten(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.RequestURI, " ", r.Header.Get("X-Forwarded-Prefix"))
	})
	replace := func(regex, by string) model.Route {
		return model.Route{ReplacePath: &model.ReplacePath{Regex: regex, Replacement: by}}
	}
	for _, c := range []struct {
		rule       model.Route
		path, want string
	}{
		{model.Route{StripPrefix: "/api"}, "/api/a%2Fb?x=/api", "/a%2Fb?x=/api /api"},
		{model.Route{StripPrefix: "/api/"}, "/api", "/ /api/"},
		{model.Route{StripPrefix: "/api"}, "/%61pi/b", "/b /api"},
		{model.Route{StripPrefix: "/api"}, "/apix", "/apix "},
		{model.Route{AddPrefix: "/v1/"}, "/a?b", "/v1/a?b "},
		{model.Route{StripPrefix: "/api", AddPrefix: "/v1"}, "/api/a", "/v1/a /api"},
		{replace("^/old/(.*)", "/new/$1"), "/old/a?b=c", "/new/a?b=c "},
		{replace("^/item/(\\d+)$", "/index.php?id=$1"), "/item/7?b=c", "/index.php?id=7&b=c "},
		{replace("^/old/(.*)", "/new/$1"), "/a", "/a "},
	} {
		in.rules(t, c.rule, b)
		if _, got := in.get(t, c.path); got != c.want {
			t.Errorf("%+v: %s arrives as %q, want %q", c.rule, c.path, got, c.want)
		}
	}
}

func TestHeadersAreSetAndRemoved(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Powered-By", "PHP")
		w.Header().Set("X-Frame-Options", "ALLOW")
		fmt.Fprintf(w, "%q %q", append(r.Header["X-Env"], r.Header["X_env"]...), r.Header["Cookie"])
	})
	rule := model.Route{RequestHeaders: map[string]string{"x-env": "test", "Cookie": ""},
		ResponseHeaders: map[string]string{"X-Powered-By": "", "X-Frame-Options": "DENY", "Content-Type": "", "Date": ""}}
	in.rules(t, rule, b)
	check := func(want string) {
		t.Helper()
		r := in.request(t, "GET", "/", nil)
		r.Header.Set("X-Env", "forged")
		r.Header.Set("X_Env", "forged")
		r.Header.Set("Cookie", "a=b")
		resp, err := in.http.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		var body strings.Builder
		_ = resp.Write(&body)
		if h := resp.Header; h.Get("X-Frame-Options") != "DENY" || h["X-Powered-By"] != nil || h["Date"] != nil || !strings.Contains(body.String(), want) {
			t.Errorf("%s\nwant %s", body.String(), want)
		}
	}
	check(`["test"] []`)
	in.rules(t, rule) // a page of the ingress itself
	check("No healthy instance")
}

// What cannot be applied concerns its route alone, and lets nobody pass.
func TestUnusableRulesCloseTheRoute(t *testing.T) {
	in := startIngress(t, Server{})
	b, _ := backend(t, "a", named("a"))
	in.rules(t, model.Route{ReplacePath: &model.ReplacePath{Regex: "("}}, b)
	if code, body := in.get(t, "/"); code != http.StatusServiceUnavailable || !strings.Contains(body, "missing closing )") {
		t.Errorf("%d %s", code, body)
	}
}
