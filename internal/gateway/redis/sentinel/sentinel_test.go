package sentinel

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
)

// viewAt returns the view of a node, for a namespace on the nodes 1, 2 and 3. Each letter of states is about one node, beginning with node 1:
// u is up, d is down, s is slow, r has only the Redis port, and n has no port at all.
func viewAt(self uint64, states string) View {
	s := survey{self: self, ports: map[uint64]*roster.Port{}, slow: func(node uint64) bool { return states[node-1] == 's' }}
	for i, state := range states {
		host := fmt.Sprint("n", i+1)
		node := uint64(i + 1)
		switch state {
		case 'u', 's':
			s.ports[node] = &roster.Port{Address: host + ":4", SentinelAddress: host + ":6", ReplicaAddress: host + ":7"}
		case 'r':
			s.ports[node] = &roster.Port{Address: host + ":4"}
		case 'n':
			s.ports[node] = &roster.Port{}
		}
	}
	return s.view([]uint64{1, 2, 3})
}

func reply(v View, connected Port, line string) string {
	s := Sentinel{View: v, Names: []string{"a", "b"}, Connected: connected}
	return fmt.Sprint(s.Reply(bytes.Fields([]byte("sentinel " + line))))
}

func TestNamedNodes(t *testing.T) {
	for _, tc := range []struct {
		self                 uint64
		states, master, want string
	}{
		{2, "uuu", "n1:4", "replicas [n2:7 n3:7], Sentinels [n3:6 n1:6] or [n3:4 n1:4]"},
		{2, "duu", "n2:4", "replicas [n3:7], Sentinels [n3:6] or [n3:4]"},
		{3, "suu", "n2:4", "replicas [n3:7], Sentinels [n1:6 n2:6] or [n1:4 n2:4]"},
		{2, "sud", "n2:4", "replicas [n1:7], Sentinels [n1:6] or [n1:4]"},
		{2, "urr", "n1:4", "replicas [], Sentinels [n1:6] or [n3:4 n1:4]"},
		{4, "nuuu", "n2:4", "replicas [n3:7], Sentinels [n3:6 n2:6] or [n3:4 n2:4]"},
		{4, "nnnu", "n4:4", "replicas [], Sentinels [] or []"},
	} {
		v := viewAt(tc.self, tc.states)
		addresses := func(nodes []Node, p Port) (all []string) {
			for _, n := range nodes {
				all = append(all, n.Addresses[p])
			}
			return all
		}
		got := fmt.Sprintf("replicas %v, Sentinels %v or %v", addresses(v.Replicas, ReplicaPort),
			addresses(v.sentinels(SentinelPort), SentinelPort), addresses(v.sentinels(RedisPort), RedisPort))
		if !v.HasMaster() || v.Master.Addresses[RedisPort] != tc.master || got != tc.want {
			t.Errorf("%s at node %d: master %v, %s; want %s, %s", tc.states, tc.self, v.Master, got, tc.master, tc.want)
		}
	}
}

func TestReplies(t *testing.T) {
	healthy, alone, standby := viewAt(2, "uuu"), viewAt(2, "dud"), viewAt(2, "uuu")
	standby.StandbyOf = "eu"
	for _, tc := range []struct {
		view       View
		line, want string
	}{
		{healthy, "GET-PRIMARY-ADDR-BY-NAME b", "[n1 4]"},
		{healthy, "primary a", "flags master role-reported master num-slaves 2 num-other-sentinels 2 quorum 2]"},
		{healthy, "primaries", "] [name b ip n1 port 4 "},
		{healthy, "slaves a", "flags slave role-reported slave master-link-status ok master-host n1 master-port 4 "},
		{viewAt(1, "uuu"), "sentinels a", "ip n2 port 6 runid " + reply(healthy, SentinelPort, "myid") + " flags sentinel"},
		{healthy, "ckquorum a", "OK 3 usable Sentinels"},
		{healthy, "master c", "ERR No such master with that name: use a or b"},
		{healthy, "primary", "ERR wrong number of arguments for 'sentinel|primary' command"},
		{healthy, "myid a", "ERR wrong number of arguments"},
		{healthy, "nothing", "ERR unknown subcommand 'nothing'"},
		{healthy, "failover a", "ERR SENTINEL FAILOVER is not supported, because no replica is ever promoted"},
		{healthy, "monitor c 10.0.0.1 6379 2", "kvctl config set redis.sentinel_names"},
		{alone, "ckquorum a", "NOQUORUM 1 usable Sentinels"},
		{alone, "replicas a", "IDONTKNOW this node reaches no majority"},
		{alone, "masters", "[]"},
		{standby, "get-master-addr-by-name a", "IDONTKNOW this cluster has the standby: ask a node of cluster eu"},
		{standby, "masters", "[]"},
	} {
		if got := reply(tc.view, SentinelPort, tc.line); !strings.Contains(got, tc.want) {
			t.Errorf("%s is answered with %q, want %q in it", tc.line, got, tc.want)
		}
	}
	help := reply(healthy, RedisPort, "help")
	for name := range subcommands {
		if !strings.Contains(help, strings.ToUpper(name)) {
			t.Errorf("the help lacks %s", name)
		}
	}
}

func TestEvents(t *testing.T) {
	standby := func(v View) View {
		v.StandbyOf = "eu"
		return v
	}
	sentinel1 := "sentinel " + RunID("n1:6") + " n1 6 @ a "
	sentinel3 := "sentinel " + RunID("n3:6") + " n3 6 @ a "
	for name, tc := range map[string]struct {
		before, after View
		want          []string
	}{
		"nothing changes": {viewAt(2, "uuu"), viewAt(2, "uuu"), nil},
		"the master hangs": {viewAt(2, "uuu"), viewAt(2, "duu"), []string{
			"+sdown master a n1 4", "+odown master a n1 4 #quorum 2/2", "+switch-master a n1 4 n2 4", "+slave slave n3:7 n3 7 @ a n2 4", "+sdown " + sentinel1 + "n2 4",
		}},
		"the master becomes slow": {viewAt(2, "urr"), viewAt(2, "srr"), []string{
			"+sdown master a n1 4", "+odown master a n1 4 #quorum 3/2", "+switch-master a n1 4 n2 4", "+slave slave n1:7 n1 7 @ a n2 4",
		}},
		"the first master returns": {viewAt(2, "duu"), viewAt(2, "uuu"), []string{
			"+switch-master a n2 4 n1 4", "+slave slave n2:7 n2 7 @ a n1 4", "+slave slave n3:7 n3 7 @ a n1 4", "-sdown " + sentinel1 + "n1 4", "+sentinel " + sentinel1 + "n1 4",
		}},
		"a replica hangs": {viewAt(2, "uuu"), viewAt(2, "uud"), []string{"+sdown slave n3:7 n3 7 @ a n1 4", "+sdown " + sentinel3 + "n1 4"}},
		"a replica returns": {viewAt(2, "uud"), viewAt(2, "uuu"), []string{
			"-sdown slave n3:7 n3 7 @ a n1 4", "+slave slave n3:7 n3 7 @ a n1 4", "-sdown " + sentinel3 + "n1 4", "+sentinel " + sentinel3 + "n1 4",
		}},
		"this node is cut off":        {viewAt(2, "uuu"), viewAt(2, "dud"), nil},
		"a node of a standby hangs":   {standby(viewAt(2, "uuu")), standby(viewAt(2, "duu")), nil},
		"the standby becomes primary": {standby(viewAt(2, "rrr")), viewAt(2, "rrr"), []string{"+switch-master a n1 4 n1 4"}},
	} {
		var got []string
		for _, e := range (change{tc.before, tc.after, "a", SentinelPort}).events() {
			got = append(got, e.Channel+" "+e.Payload)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: the events are\n%q, want\n%q", name, got, tc.want)
		}
	}
}

// A node that was cut off must announce the step from the master that it named last.
func TestViewOutlastsACut(t *testing.T) {
	w := NewWatcher(Config{})
	w.replace("shop", viewAt(2, "uuu"))
	w.replace("shop", viewAt(2, "dud"))
	before, _ := w.replace("shop", viewAt(2, "duu"))
	if !before.CutOff || before.Master.Incarnation != 1 {
		t.Errorf("during the cut, the view was %+v", before)
	}
}

func TestWantsEvents(t *testing.T) {
	for name, want := range map[string]bool{"+switch-master": true, "[-+]sdown": true, "+*": true, "*": false, "*-*": false, "news": false} {
		if got := WantsEvents(RedisPort, []byte(name), true); got != want {
			t.Errorf("the pattern %s wants events: %t", name, got)
		}
	}
	if !WantsEvents(SentinelPort, []byte("*"), true) || !WantsEvents(RedisPort, []byte("+sdown"), false) || WantsEvents(RedisPort, []byte("+*"), false) {
		t.Error("a subscription at the Sentinel port, or to a channel, is misjudged")
	}
}
