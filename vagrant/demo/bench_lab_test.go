package demo

import (
	"slices"
	"testing"

	"go.yaml.in/yaml/v4"

	"appliance/vagrant"
)

func TestShapes(t *testing.T) {
	whole, err := vagrant.Load()
	if err != nil {
		t.Fatal(err)
	}
	for p, want := range map[shape][]string{
		{masters: every, agents: every}:       {"mm1", "mm2", "mm3", "ms1", "ms2", "ms3", "ms4"},
		{masters: every}:                      {"mm1", "mm2", "mm3"},
		{masters: 1, agents: 1}:               {"mm1", "ms1"},
		{masters: 2, agents: 1, beside: true}: {"mm1", "mm2", "ms1"},
	} {
		text, err := yaml.Marshal(p.of(whole))
		if err != nil {
			t.Fatal(err)
		}
		c, err := vagrant.Parse(text) // checks that all addresses are in its network
		var got []string
		for _, m := range c.Machines {
			got = append(got, m.Name)
		}
		if err != nil || !slices.Equal(got, want) || c.Network.Overlaps(whole.Network) == p.beside {
			t.Errorf("%+v: %v in %s, %v", p, got, c.Network, err)
		}
	}
}
