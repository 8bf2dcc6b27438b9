package model

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// DecodeStrict reads one JSON document into v and refuses unknown fields;
// UnknownField recognizes that error.
func DecodeStrict(raw []byte, v any) error {
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return err
	}
	if len(bytes.TrimSpace(raw[dec.InputOffset():])) > 0 {
		return errors.New("something follows the JSON document")
	}
	return nil
}

// UnknownField returns the quoted name of the field that DecodeStrict refused.
// encoding/json has no type for that error, only a text.
func UnknownField(err error) (string, bool) {
	if err == nil {
		return "", false
	}
	return strings.CutPrefix(err.Error(), "json: unknown field ")
}

// ExplainType rewrites the error about a value of the wrong type for those who write YAML or JSON, and do not know Go's
// types. within is the field whose value was decoded, "" for a whole document. Other errors stay as they are.
func ExplainType(within string, err error) error {
	var e *json.UnmarshalTypeError
	if !errors.As(err, &e) {
		return err
	}
	names := slices.DeleteFunc(strings.Split(within+"."+e.Field, "."), func(name string) bool {
		position := strings.Trim(name, "0123456789") == "" // in a list, or no name at all
		return position || name == "AppSpec"               // embedded by ParseSpec
	})
	field := cmp.Or(strings.Join(names, "."), "it")
	found := cmp.Or(map[string]string{"string": "a text", "number": "a number", "bool": "true or false", "array": "a list", "object": "a mapping"}[e.Value], "the "+e.Value)
	want, hint := "a number", ""
	switch zero := reflect.Zero(e.Type); {
	case zero.CanInt():
		want = "a whole number"
	case zero.CanUint():
		want = "a whole number from 0"
	case zero.Kind() == reflect.Bool:
		want = "true or false"
	case zero.Kind() == reflect.String:
		want, hint = "a text", ": put it in quotes"
	case zero.Kind() == reflect.Map, zero.Kind() == reflect.Struct:
		want, hint = "a mapping", ", as in {name: value}"
	case zero.Kind() != reflect.Slice:
	case e.Type.Elem().Kind() != reflect.String:
		want, hint = "a list", ", as in [{name: value}]"
	case slices.Contains([]string{"command", "entrypoint", "before", "after"}, field[strings.LastIndex(field, ".")+1:]):
		want, hint = "a list", `, such as [sh, -c, "echo hi"]`
	default:
		want, hint = "a list", ", such as [a, b]"
	}
	return fmt.Errorf("%s has %s where %s is expected%s", field, found, want, hint)
}
