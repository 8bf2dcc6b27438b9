package raft

import (
	"context"
	"net"
	"slices"
	"testing"
)

func TestOnlyARefusedConnectionMeansThatALeaderIsGone(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := ln.Addr().String()
	n := &Node{conf: Config{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == "silent" {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	}}}
	if n.gone(t.Context(), addr) {
		t.Error("a process that listens counts as gone")
	}
	if n.gone(t.Context(), "silent") {
		t.Error("a machine that does not answer counts as a process that is gone")
	}
	ln.Close()
	if !n.gone(t.Context(), addr) {
		t.Error("a closed port was not noticed")
	}
}

func TestABrokenConnectionIsNoticed(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	broken := make(chan struct{}, 1)
	s := stream{Listener: ln, broken: broken, contact: new(contact)}
	out, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	in, err := s.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if _, err := out.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if n, err := in.Read(make([]byte, 8)); n != 1 || err != nil || len(broken) != 0 {
		t.Fatalf("read %d, %v; broken: %d", n, err, len(broken))
	}
	out.Close()
	for range 2 { // the second finds the channel full and must not wait
		if _, err := in.Read(make([]byte, 8)); err == nil {
			t.Fatal("no end")
		}
	}
	if len(broken) != 1 {
		t.Error("no signal")
	}
}

// Whichever of them asks, the voters find the same order, and nobody is in it who would be refused.
func TestOrderOfCandidates(t *testing.T) {
	at := func(id string, term, last uint64, unfit ...string) statusReply {
		return statusReply{id, Stats{LastTerm: term, Last: last, Unfit: unfit}}
	}
	for name, c := range map[string]struct {
		voters int
		nodes  []statusReply
		want   string
	}{
		"the longer log":          {3, []statusReply{at("b", 3, 10), at("a", 3, 9)}, "b"},
		"the later term":          {3, []statusReply{at("b", 3, 8), at("a", 2, 9)}, "b"},
		"the lower id":            {3, []statusReply{at("a", 3, 9), at("b", 3, 9)}, "ab"},
		"old version, lower id":   {3, []statusReply{at("a", 0, 8), at("b", 3, 9)}, "ab"}, // it compares ids only, so the other one must, too
		"new version, lower id":   {3, []statusReply{at("a", 3, 8), at("b", 0, 9)}, "ab"},
		"two old versions":        {3, []statusReply{at("a", 0, 8), at("b", 0, 9)}, "ab"},
		"the fit one":             {3, []statusReply{at("a", 3, 9, unfitSlow), at("b", 3, 9)}, "ba"},
		"only the unfit can win":  {3, []statusReply{at("a", 3, 10, unfitSlow), at("b", 3, 9)}, "a"},
		"a short log is enough":   {5, []statusReply{at("a", 3, 8), at("b", 3, 9), at("c", 3, 9), at("d", 3, 10)}, "dbc"},
		"fit before a longer log": {5, []statusReply{at("a", 3, 9), at("b", 3, 9), at("c", 3, 9), at("d", 3, 10, unfitFull)}, "abcd"},
		"no majority":             {5, []statusReply{at("a", 3, 9), at("b", 3, 9)}, ""},
	} {
		for range 2 {
			got := ""
			for _, s := range candidates(c.nodes, c.voters) {
				got += s.ID
			}
			if got != c.want {
				t.Errorf("%s: the candidates are %q, want %q", name, got, c.want)
			}
			slices.Reverse(c.nodes)
		}
	}
}
