package labels

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
)

// maxMiddlewares limits those of a router, with all that its chains name.
const maxMiddlewares = 100

// providers are those of Traefik that read labels.
var providers = []string{"", "docker", "swarm", "marathon"}

// middlewares applies those that a router names to its route. defined has their labels, without the prefix.
func (rd *reader) middlewares(defined settings, names []string, r *model.Route) {
	for n := 0; len(names) > 0; n++ {
		name, provider, _ := strings.Cut(strings.ToLower(names[0]), "@")
		names = names[1:]
		if n == maxMiddlewares {
			rd.refuse("a Traefik router has more than %d middlewares: look for a chain that names itself", maxMiddlewares)
			return
		}
		rd.used[name] = true
		found := defined.below(name + ".")
		if len(found) == 0 || !slices.Contains(providers, provider) {
			rd.unsupported("traefik.middleware", ": %s is not defined in these labels. Define it there, or write what it does as labels %sFIELD", name, ownAll)
			continue
		}
		before := *r
		for _, kind := range found.names("") {
			o := found.below(kind + ".")
			switch {
			case kind == "chain":
				names = append(list(o["middlewares"]), names...)
			case slices.Contains(dispensable, kind):
				rd.warn("the Traefik middleware %s (%s) has no effect", name, kind)
			case middlewares[kind] == nil:
				rd.unsupported("traefik."+kind, "")
			default:
				rd.middleware(name, kind, o, r)
			}
		}
		if strips, replaces := r.StripPrefix != before.StripPrefix, r.ReplacePath != before.ReplacePath; strips && before.ReplacePath != nil || (strips || replaces) && before.AddPrefix != "" {
			rd.unsupported("traefik.order", ": %s changes the path after another middleware, but here a prefix is removed first, then the path is replaced, then a prefix is added. Write what they do together as one replacepathregex", name)
		}
	}
}

// middleware applies one of a known kind.
func (rd *reader) middleware(name, kind string, o settings, r *model.Route) {
	var one model.Route
	err := middlewares[kind](o, &one)
	if err == nil {
		err = combine(r, &one)
	}
	if err != nil {
		rd.refuse("the Traefik middleware %s: %v", name, err)
	}
	rd.ignore(traefikMiddleware+name+"."+kind+".", o)
}

// combine adds what one middleware does to a route. Of each kind a route has one.
func combine(r, one *model.Route) error {
	to, from := reflect.ValueOf(r).Elem(), reflect.ValueOf(one).Elem()
	for i := range to.NumField() {
		have, more := to.Field(i), from.Field(i)
		switch {
		case more.IsZero():
		case have.IsZero():
			have.Set(more)
		case more.Kind() == reflect.Map:
			for _, k := range more.MapKeys() {
				have.SetMapIndex(k, more.MapIndex(k))
			}
		case !reflect.DeepEqual(have.Interface(), more.Interface()):
			return fmt.Errorf("another one of the route does the same in another way, and only one can have an effect (%s): write what they do together in one", to.Type().Field(i).Name)
		}
	}
	return nil
}

// dispensable are the middlewares without which an app is neither less safe nor incomplete.
var dispensable = []string{"compress", "retry", "circuitbreaker", "errors", "contenttype", "grpcweb"}

// middlewares apply the options of a middleware of Traefik to a route, by type. They take those that they understand.
var middlewares = map[string]func(o settings, r *model.Route) error{
	"redirectscheme": func(o settings, r *model.Route) error {
		yes := o["scheme"] == "https"
		if yes {
			r.Redirect = &yes
			o.take("scheme")
			o.take("permanent")
			if o["port"] == "443" {
				o.take("port")
			}
		}
		return nil
	},
	"redirectregex": func(o settings, r *model.Route) error {
		r.RedirectTo = &model.RedirectTo{Regex: o.take("regex"), URL: o.take("replacement"), Permanent: o.on("permanent")}
		return nil
	},
	"stripprefix": func(o settings, r *model.Route) error {
		o.take("forceslash")
		r.StripPrefix = strings.Join(list(o.take("prefixes")), ",") // router chooses
		return nil
	},
	"stripprefixregex": func(o settings, r *model.Route) error {
		r.ReplacePath = &model.ReplacePath{Regex: "^(?:" + strings.Join(list(o.take("regex")), "|") + ")"}
		return nil
	},
	"addprefix": func(o settings, r *model.Route) error { r.AddPrefix = o.take("prefix"); return nil },
	"replacepath": func(o settings, r *model.Route) error {
		r.ReplacePath = &model.ReplacePath{Regex: "^.*$", Replacement: strings.ReplaceAll(o.take("path"), "$", "$$")}
		return nil
	},
	"replacepathregex": func(o settings, r *model.Route) error {
		r.ReplacePath = &model.ReplacePath{Regex: o.take("regex"), Replacement: o.take("replacement")}
		return nil
	},
	"buffering": func(o settings, r *model.Route) error {
		n, err := number(o.take("maxrequestbodybytes"))
		r.MaxBody = float64(n) / (1 << 20)
		return err
	},
	"headers": convertHeaders,
	"basicauth": func(o settings, r *model.Route) error {
		o.take("realm")
		r.BasicAuth = list(o.take("users"))
		if o.on("removeheader") {
			setHeader(&r.RequestHeaders, "Authorization", "")
		}
		if name := o["headerfield"]; name != "" { // the app would trust a name that the visitor has sent
			setHeader(&r.RequestHeaders, name, "")
		}
		if len(r.BasicAuth) == 0 {
			return fmt.Errorf("it names no users, which would let everybody in; usersfile cannot be read: write them as users")
		}
		return nil
	},
	"ipallowlist": allowIPs,
	"ipwhitelist": allowIPs,
	"ratelimit": func(o settings, r *model.Route) error {
		average, err := number(o.take("average"))
		burst, err2 := number(o.take("burst"))
		text := cmp.Or(o.take("period"), "1s")
		if strings.Trim(text, "0123456789") == "" {
			text += "s"
		}
		period, err3 := time.ParseDuration(text)
		if average > 0 && period > 0 { // else there is no limit
			r.RateLimit = &model.RateLimit{PerSecond: float64(average) / period.Seconds()}
			r.RateLimit.Burst = max(0, int(burst)-int(math.Ceil(r.RateLimit.PerSecond)))
		}
		return errors.Join(err, err2, err3)
	},
	"inflightreq": func(o settings, r *model.Route) error {
		n, err := number(o.take("amount"))
		if o.take("sourcecriterion.ipstrategy.depth")+o.take("sourcecriterion.ipstrategy") != "" {
			r.MaxInFlight = int(n)
		} else { // Traefik's default is to count for each host
			o.take("sourcecriterion.requesthost")
			r.MaxInFlightTotal = int(n)
		}
		return err
	},
}

func allowIPs(o settings, r *model.Route) error {
	allowed := list(o.take("sourcerange"))
	if len(allowed) == 0 {
		return fmt.Errorf("it has no sourcerange")
	}
	r.AllowIPs = allowed
	return nil
}

func number(text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 {
		return 0, fmt.Errorf("%q is not a number", text)
	}
	return n, nil
}

// securityHeaders are the headers that Traefik has options for, with the value of those that are switches.
var securityHeaders = map[string][2]string{
	"framedeny": {"X-Frame-Options", "DENY"}, "customframeoptionsvalue": {"X-Frame-Options"},
	"contenttypenosniff": {"X-Content-Type-Options", "nosniff"},
	"browserxssfilter":   {"X-XSS-Protection", "1; mode=block"}, "custombrowserxssvalue": {"X-XSS-Protection"},
	"referrerpolicy": {"Referrer-Policy"}, "permissionspolicy": {"Permissions-Policy"},
	"contentsecuritypolicy": {"Content-Security-Policy"}, "contentsecuritypolicyreportonly": {"Content-Security-Policy-Report-Only"},
}

func setHeader(in *map[string]string, name, value string) {
	if *in == nil {
		*in = map[string]string{}
	}
	(*in)[name] = value
}

// ofConnections are headers that routes cannot set. People do for WebSockets, which work without that.
var ofConnections = []string{"connection", "upgrade", "keep-alive", "host"}

func convertHeaders(o settings, r *model.Route) error {
	for _, option := range slices.Sorted(maps.Keys(o)) {
		if name, ok := strings.CutPrefix(option, "customrequestheaders."); ok && !slices.Contains(ofConnections, name) {
			setHeader(&r.RequestHeaders, name, o.take(option))
		} else if name, ok := strings.CutPrefix(option, "customresponseheaders."); ok && !slices.Contains(ofConnections, name) {
			setHeader(&r.ResponseHeaders, name, o.take(option))
		} else if h, ok := securityHeaders[option]; ok {
			if value := o.take(option); h[1] == "" {
				setHeader(&r.ResponseHeaders, h[0], value)
			} else if strings.EqualFold(value, "true") && r.ResponseHeaders[h[0]] == "" { // a custom value counts more
				setHeader(&r.ResponseHeaders, h[0], h[1])
			}
		}
	}
	if origins := slices.Concat(list(o.take("accesscontrolalloworiginlist")), list(o.take("accesscontrolalloworigin"))); len(origins) > 0 {
		r.CORS = &model.CORS{Origins: origins, Methods: anyName(list(o.take("accesscontrolallowmethods"))), Headers: anyName(list(o.take("accesscontrolallowheaders"))),
			Expose: list(o.take("accesscontrolexposeheaders"))}
		if !slices.Contains(origins, "*") { // with that, browsers send none
			r.CORS.Credentials = o.on("accesscontrolallowcredentials")
		}
		o.take("addvaryheader")
		age, err := number(o.take("accesscontrolmaxage"))
		if err != nil {
			return err
		}
		r.CORS.MaxAge = model.Duration(time.Duration(age) * time.Second)
	}
	age, err := number(o.take("stsseconds"))
	if age == 0 {
		return err
	}
	r.HSTS = model.Duration(time.Duration(age) * time.Second)
	more := ""
	if o.on("stsincludesubdomains") {
		more += "; includeSubDomains"
	}
	if o.on("stspreload") {
		more += "; preload"
	}
	if more != "" {
		setHeader(&r.ResponseHeaders, "Strict-Transport-Security", fmt.Sprintf("max-age=%d%s", age, more))
	}
	return nil
}

// anyName returns a list of names, nil if * is among them: then all are allowed.
func anyName(names []string) []string {
	if slices.Contains(names, "*") {
		return nil
	}
	return names
}
