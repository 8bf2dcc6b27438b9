package command

import (
	"reflect"
	"strconv"
	"sync"
)

// levelTag is the tag of a field that was added to a command, or to a row inside one, with a protocol level.
// Binaries of a lower level do not know the field, so a command that sets it needs that level.
//
//	Address string `json:"address,omitempty" level:"2"`
const levelTag = "level"

// fieldLevel returns the highest level of the tagged fields that are set in v.
func fieldLevel(v any) int { return valueLevel(reflect.ValueOf(v)) }

func valueLevel(v reflect.Value) int {
	if !marked(v.Type()) {
		return 1
	}
	out := 1
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			out = valueLevel(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			out = max(out, valueLevel(v.Index(i)))
		}
	case reflect.Map:
		for it := v.MapRange(); it.Next(); {
			out = max(out, valueLevel(it.Value()))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f, tag := v.Field(i), v.Type().Field(i).Tag.Get(levelTag)
			if tag != "" && !f.IsZero() {
				n, _ := strconv.Atoi(tag)
				out = max(out, n)
			}
			out = max(out, valueLevel(f))
		}
	}
	return out
}

var markedTypes sync.Map // reflect.Type -> bool

// marked reports whether a type has tagged fields, directly or inside. Most have none, so the result is cached.
func marked(t reflect.Type) bool {
	if known, ok := markedTypes.Load(t); ok {
		return known.(bool)
	}
	found := searchMarked(t, map[reflect.Type]bool{})
	markedTypes.Store(t, found)
	return found
}

func searchMarked(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return searchMarked(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if f.Tag.Get(levelTag) != "" || searchMarked(f.Type, seen) {
				return true
			}
		}
	}
	return false
}
