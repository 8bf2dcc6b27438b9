package labels

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"appliance/raft/model"
)

// Our own labels. They set the fields that a route has in an app file: of all routes of the app, or of those with a name.
const (
	ownPrefix = "appliance."
	ownAll    = ownPrefix + "route."
	ownOne    = ownPrefix + "routes."
	// Accept lists the fields of refusals that the user agrees to do without.
	Accept = ownPrefix + "accept"
)

// own reads our own labels, and adds the default route if there is no other.
func (rd *reader) own(own settings) {
	all := own.below(ownAll)
	for _, name := range own.names(ownOne) {
		switch {
		case rd.names[name]:
		case own[ownOne+name+".host"]+all["host"] == "":
			rd.refuse("there is no route %s: add the label %s%[1]s.host, or use the name of a Traefik router or the number of a label for marathon-lb", name, ownOne)
		default:
			rd.routes = append(rd.routes, route{name: name, Port: AnyPort})
		}
	}
	if len(rd.routes) == 0 && (!rd.closed || all["host"] != "") {
		rd.routes = append(rd.routes, route{Route: rd.fallback})
	}
	if len(rd.routes) == 0 {
		rd.ignore(ownAll, all)
	}
	for _, name := range own.names(ownOne) {
		if rd.names[name] && len(rd.routes) > 0 && !slices.ContainsFunc(rd.routes, func(r route) bool { return r.name == name }) {
			rd.refuse("the labels %s%s.FIELD would have no effect, since %[2]s has no route of its own: use the name of another one, or write %sFIELD for all", ownOne, name, ownAll)
		}
	}
	for i := range rd.routes {
		r := &rd.routes[i]
		for _, at := range []string{ownAll, ownOne + r.name + "."} {
			o := own.below(at)
			for _, field := range slices.Sorted(maps.Keys(o)) {
				if err := rd.set(&r.Route, field, o[field]); err != nil {
					rd.refuse("the label %s%s %v", at, field, err) // it may be meant to protect the app
				}
			}
		}
	}
}

// lowestPort is the least number that is a port, and not a position among those of the app.
const lowestPort = 20

// set sets a field of a route. Its port may be named as for Traefik, too: Compose files have no list of ports.
func (rd *reader) set(r *model.Route, field, text string) (err error) {
	if n, err := strconv.Atoi(text); field != "port" || err == nil && n < lowestPort {
		return set(reflect.ValueOf(r).Elem(), field, text)
	}
	if r.Port, err = rd.Port(text); err != nil {
		return fmt.Errorf("is %q: %w", text, err)
	}
	return nil
}

var errNoField = errors.New("names no field of a route: write one such as timeout, cors.origins or requestHeaders.X-Env")

// set sets the field with a path such as cors.origins. It copies what routes may share.
func set(v reflect.Value, path, text string) error {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer:
		fresh := reflect.New(v.Type().Elem())
		if !v.IsNil() {
			fresh.Elem().Set(v.Elem())
		}
		v.Set(fresh)
		return set(fresh.Elem(), path, text)
	case kind == reflect.Struct:
		name, rest, _ := strings.Cut(path, ".")
		for i := range v.NumField() {
			tag, _, _ := strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
			if strings.EqualFold(tag, name) || name == "" && slices.Contains([]string{"url", "origins", "perSecond"}, tag) { // the short forms
				return set(v.Field(i), rest, text)
			}
		}
		return errNoField
	case (kind == reflect.Map) != (path != ""):
		return errNoField
	case kind == reflect.Map:
		headers := maps.Clone(v.Interface().(map[string]string))
		maps.DeleteFunc(headers, func(name, _ string) bool { return strings.EqualFold(name, path) })
		setHeader(&headers, path, text)
		v.Set(reflect.ValueOf(headers))
	case kind == reflect.String:
		v.SetString(text)
	case kind == reflect.Slice && len(list(text)) == 0: // as from a variable that is not set
		return errors.New("is empty: name at least one, or remove it")
	case kind == reflect.Slice:
		v.Set(reflect.ValueOf(list(text)))
	case v.Type() == reflect.TypeFor[model.Duration]():
		if json.Unmarshal([]byte(strconv.Quote(text)), v.Addr().Interface()) != nil {
			return errors.New("is not a time such as 30s")
		}
	case json.Unmarshal([]byte(text), v.Addr().Interface()) != nil:
		if kind == reflect.Bool {
			return errors.New("is neither true nor false")
		}
		return errors.New("is not a number of the kind that the field has")
	}
	return nil
}
