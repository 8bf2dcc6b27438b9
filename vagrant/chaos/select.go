package chaos

import (
	"context"
	"slices"
	"sync"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
)

// resolve replaces selectors, such as leader, by the machines that match at the moment.
// A machine that matches several times belongs to the first group.
func (c *Control) resolve(ctx context.Context, groups [][]string) ([][]string, error) {
	var out [][]string
	var taken []string
	for _, g := range groups {
		var list []string
		for _, word := range g {
			machines, err := c.pick(ctx, word, taken)
			if err != nil {
				return nil, err
			}
			list = append(list, machines...)
			taken = append(taken, machines...)
		}
		out = append(out, list)
	}
	return out, nil
}

func (c *Control) pick(ctx context.Context, word string, taken []string) ([]string, error) {
	if _, ok := c.cluster.Machine(word); ok || word == hostName {
		return []string{word}, nil
	}
	var masters, agents []string
	for _, m := range c.cluster.Machines {
		if slices.Contains(taken, m.Name) {
			continue
		}
		if m.Master() {
			masters = append(masters, m.Name)
		} else {
			agents = append(agents, m.Name)
		}
	}
	one := func(list []string) []string {
		if len(list) == 0 {
			return nil
		}
		return []string{list[c.rand.IntN(len(list))]}
	}
	switch word {
	case "masters":
		return masters, nil
	case "agents":
		return agents, nil
	case "all":
		return append(masters, agents...), nil
	case "master":
		return one(masters), nil
	case "agent":
		return one(agents), nil
	case "machine":
		return one(append(masters, agents...)), nil
	case "volume":
		return c.server(ctx)
	case "leader", "vip", "follower", "followers":
		st, err := c.Status(ctx)
		if err != nil {
			return nil, err
		}
		if word == "vip" {
			if st.VIPNode == "" {
				return nil, model.Errorf(model.CodeUnavailable, "no machine is known to hold the virtual IP address")
			}
			return []string{st.VIPNode}, nil
		}
		if st.Leader == "" {
			return nil, model.Errorf(model.CodeUnavailable, "no leader is known")
		}
		rest := slices.DeleteFunc(masters, func(m string) bool { return m == st.Leader })
		switch word {
		case "follower":
			return one(rest), nil
		case "followers":
			return rest, nil
		}
		return []string{st.Leader}, nil
	}
	return nil, model.Errorf(model.CodeInvalid, "there is no machine %q in the lab", word).
		Try("name a machine of 'appliance lab status', or one of leader, vip, follower, followers, volume, masters, agents, all, master, agent, machine")
}

// server returns the master that serves the app's volume.
func (c *Control) server(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTime)
	defer cancel()
	newest := api.VolumeView{Volume: &model.Volume{}}
	for _, m := range c.cluster.Masters() {
		volumes, err := newNode(c.lab, m.Name).get[[]api.VolumeView](ctx, api.Prefix+"/volumes?stale")
		if err != nil {
			continue // ask the next one
		}
		for _, v := range volumes {
			if v.Name == appVolume && v.Epoch > newest.Epoch {
				newest = v
			}
		}
	}
	if newest.Epoch == 0 {
		return nil, model.Errorf(model.CodeUnavailable, "no master knows who serves the volume %s", appVolume)
	}
	return []string{newest.PrimaryName}, nil
}

// statusTime limits a request for the status.
const statusTime = 2 * time.Second

// masterStatuses returns the statuses of all masters that answer, by machine.
func (c *Control) masterStatuses(ctx context.Context) map[string]api.Status {
	ctx, cancel := context.WithTimeout(ctx, statusTime)
	defer cancel()
	answers := map[string]api.Status{}
	var mu sync.Mutex
	var group sync.WaitGroup
	for _, m := range c.cluster.Masters() {
		group.Go(func() {
			n := newNode(c.lab, m.Name)
			defer n.http.CloseIdleConnections()
			if st, err := n.status(ctx); err == nil {
				mu.Lock()
				answers[m.Name] = st
				mu.Unlock()
			}
		})
	}
	group.Wait()
	return answers
}

// Status returns the most recent status of the masters: that of the highest index with
// a leader.
func (c *Control) Status(ctx context.Context) (best api.Status, err error) {
	found := false
	for _, m := range c.cluster.Masters() {
		ctx, cancel := context.WithTimeout(ctx, statusTime)
		st, e := newNode(c.lab, m.Name).status(ctx)
		cancel()
		if e != nil {
			err = e
			continue
		}
		if !found || st.Leader != "" && (best.Leader == "" || st.Index > best.Index) {
			best, found = st, true
		}
	}
	if found {
		return best, nil
	}
	return best, model.Errorf(model.CodeUnavailable, "no master of the lab answers").Because("%v", err).Try("appliance chaos heal; appliance lab status")
}
