package compose

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"appliance/raft/model"

	"github.com/compose-spec/compose-go/v2/interpolation"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/tree"
	"go.yaml.in/yaml/v4"
)

// casts are the conversions from strings, by the pattern of the field.
type casts map[tree.Path]interpolation.Cast

// withNumbers has compose-go read numbers from strings in the fields where it does not do that by itself: modes, and those
// of the extension. Such strings come from variables, and from quote.
func withNumbers(o *loader.Options) {
	if o.Interpolate == nil {
		return // compose-go also calls it before it has read the files
	}
	all := casts(o.Interpolate.TypeCastMapping)
	for _, owner := range []string{"services.*", "jobs.*"} {
		for _, field := range []string{"volumes.[].tmpfs", "secrets.[]", "configs.[]", "build.secrets.[]"} {
			all[tree.Path(owner+"."+field+".mode")] = octal
		}
	}
	all.add(service+"."+Extension, reflect.TypeFor[model.AppSpec]())
	all.add("volumes.*."+Extension, reflect.TypeFor[volumeExtension]())
}

// add adds the numbers and booleans of a type, by their names in JSON.
func (c casts) add(at tree.Path, t reflect.Type) {
	switch t.Kind() {
	case reflect.String:
	case reflect.Pointer:
		c.add(at, t.Elem())
	case reflect.Slice:
		c.add(at.Next(tree.PathMatchList), t.Elem())
	case reflect.Map:
		c.add(at.Next(tree.PathMatchAll), t.Elem())
	case reflect.Struct:
		for _, f := range reflect.VisibleFields(t) {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" {
				c.add(at.Next(name), f.Type)
			}
		}
	default:
		c[at] = unquoted
		if at.Last() == "mode" {
			c[at] = octal
		}
	}
}

// unquoted returns the number or boolean that YAML reads, else the text.
func unquoted(text string) (any, error) {
	var value any
	_ = yaml.Unmarshal([]byte(text), &value) // what is no YAML is no number
	switch value.(type) {
	case int, float64, bool:
		return value, nil
	}
	return text, nil
}

// octal reads a mode. As in Compose, a string is octal also without a 0 before it.
func octal(text string) (any, error) {
	n, err := strconv.ParseUint(text, 8, 31)
	if err != nil && strings.HasPrefix(text, "0") {
		n, err = strconv.ParseUint(text, 0, 31) // 0o755
	}
	if err != nil {
		return nil, fmt.Errorf("%q is not a mode: write it like 0750", text)
	}
	return int(n), nil
}
