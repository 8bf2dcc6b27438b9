package discovery

import (
	"maps"
	"strconv"
	"strings"

	"appliance/raft/model"
)

// settingPrefix begins the names of Registrator's settings in environment
// variables and labels.
const settingPrefix = "SERVICE_"

// settings are the SERVICE_* settings of one port, with keys in lower case and
// without the prefix. own marks those that were set for this port only, with
// SERVICE_<port>_ or a label of the port.
type settings struct {
	values map[string]string
	own    map[string]bool
}

// settingsFor applies Registrator's conventions: labels override the
// environment, port-specific settings general ones, and the port's own labels
// all others.
func settingsFor(env, labels map[string]string, port model.Port, number int) settings {
	merged := map[string]string{}
	maps.Copy(merged, env)
	maps.Copy(merged, labels)
	s := settings{values: map[string]string{}, own: map[string]bool{}}
	special := map[string]string{}
	for k, v := range merged {
		key, ok := strings.CutPrefix(k, settingPrefix)
		if !ok || key == "" {
			continue
		}
		head, rest, _ := strings.Cut(key, "_")
		if n, err := strconv.Atoi(head); err == nil {
			if n == number && rest != "" {
				special[strings.ToLower(rest)] = v
			}
			continue
		}
		s.values[strings.ToLower(key)] = v
	}
	for k, v := range port.Labels {
		if key, ok := strings.CutPrefix(k, settingPrefix); ok && key != "" {
			special[strings.ToLower(key)] = v
		}
	}
	for k, v := range special {
		s.values[k] = v
		s.own[k] = true
	}
	return s
}

func (s settings) ignored() bool { return s.values["ignore"] != "" }

// name is the service's name. With several ports it gets a suffix, unless the
// name was set for this port.
func (s settings) name(fallback, suffix string, several bool) string {
	name := s.values["name"]
	if name == "" {
		name = fallback
	}
	if several && !s.own["name"] {
		name += "-" + suffix
	}
	return name
}

func (s settings) id(fallback, suffix string, several bool) string {
	id := s.values["id"]
	if id == "" {
		return fallback
	}
	if several && !s.own["id"] {
		id += "-" + suffix
	}
	return id
}

// tags returns the tags of SERVICE_TAGS followed by the forced ones.
func (s settings) tags(forced ...string) []string {
	tags := SplitTags(s.values["tags"])
	seen := map[string]bool{}
	for _, t := range tags {
		seen[t] = true
	}
	for _, t := range forced {
		if t != "" && !seen[t] {
			seen[t] = true
			tags = append(tags, t)
		}
	}
	return tags
}

// meta returns all settings without a special meaning. Everybody can read the
// catalog, so values of variables (env) that look like passwords are left out.
func (s settings) meta(env map[string]string) map[string]string {
	private := map[string]bool{}
	for k, v := range env {
		if strings.HasPrefix(k, settingPrefix) && model.Masked(k, v) != v {
			private[v] = true
		}
	}
	meta := map[string]string{}
	for k, v := range s.values {
		switch k {
		case "name", "id", "tags", "ignore":
		default:
			if !private[v] {
				meta[k] = v
			}
		}
	}
	return meta
}

// SplitTags splits SERVICE_TAGS at commas; "\," is a comma inside a tag.
// Spaces around tags and empty tags are dropped.
func SplitTags(list string) []string {
	tags := []string{}
	var b strings.Builder
	flush := func() {
		if t := strings.TrimSpace(b.String()); t != "" {
			tags = append(tags, t)
		}
		b.Reset()
	}
	for i := 0; i < len(list); i++ {
		switch {
		case list[i] == '\\' && i+1 < len(list) && list[i+1] == ',':
			b.WriteByte(',')
			i++
		case list[i] == ',':
			flush()
		default:
			b.WriteByte(list[i])
		}
	}
	flush()
	return tags
}
