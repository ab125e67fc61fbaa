package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// world is four nodes with a namespace, as node 1 sees them.
type world struct {
	topology             *topology.Topology
	ns                   *topology.Namespace
	dead, slow, portless []uint64
	now                  time.Time
	*Map
}

func newWorld(t *testing.T, rule string) *world {
	t.Helper()
	const nodes, vnodes = 4, 16
	pb := &topologyv1.Topology{ClusterId: "c", Epoch: 1, Vnodes: vnodes, Settings: topology.DefaultSettings().Proto()}
	for id := uint64(1); id <= nodes; id++ {
		pb.Nodes = append(pb.Nodes, &topologyv1.Node{Incarnation: id, Name: fmt.Sprint("n", id), Role: topologyv1.Role_ROLE_DATA})
	}
	for v := range uint64(vnodes) {
		vnode := &topologyv1.Vnode{}
		for i := range uint64(3) {
			vnode.Slots = append(vnode.Slots, &topologyv1.Slot{Node: (v+i)%nodes + 1, Phase: topologyv1.Phase_PHASE_STABLE})
		}
		pb.Ring = append(pb.Ring, vnode)
	}
	founding := topology.FoundingNamespace(3)
	founding.ID = 1
	pb.Namespaces = append(pb.Namespaces, founding.Proto())
	top, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	ns := *founding
	ns.ID, ns.Conditional = 2, true
	if ns.Partition, err = partition.Parse(rule); err != nil {
		t.Fatal(err)
	}
	w := &world{topology: top, ns: new(top.WithShardsPlaced(ns)), now: time.Unix(1e9, 0), Map: &Map{}}
	w.pass(0)
	return w
}

// pass lets some time pass, and renews the map.
func (w *world) pass(d time.Duration) {
	w.now = w.now.Add(d)
	s := &survey{
		topology: w.topology, self: Node{1, "n1:7407"}, addresses: map[uint64]string{}, now: w.now,
		alive: func(node uint64) bool { return !slices.Contains(w.dead, node) },
		slow:  func(node uint64) bool { return slices.Contains(w.slow, node) },
	}
	for _, n := range w.topology.Nodes {
		if s.alive(n.Incarnation) && !slices.Contains(w.portless, n.Incarnation) {
			s.addresses[n.Incarnation] = n.Name + ":7407"
		}
	}
	w.Map = s.next(w.ns, w.Map)
}

func (w *world) masters() []uint64 {
	return topology.Convert(w.Ranges, func(r Range) uint64 { return r.Master.Incarnation })
}

func (w *world) reply(line string) string {
	args := topology.Convert(strings.Fields("cluster "+line), func(word string) []byte { return []byte(word) })
	return string(engine.AppendReply(nil, w.Reply(args), false))
}

func TestRangesCoverAllSlots(t *testing.T) {
	for rule, count := range map[string]int{"none": 1, "shards:7": 7, "shards:16": 16, "tag": 4, "key": 4} {
		w, next := newWorld(t, rule), 0
		for _, r := range w.Ranges {
			if r.First != next || w.MasterOf(r.First) != r.Master || w.MasterOf(r.Last) != r.Master {
				t.Errorf("%s: the range %v follows slot %d", rule, r, next-1)
			}
			next = r.Last + 1
		}
		if len(w.Ranges) != count || next != partition.Slots {
			t.Errorf("%s has the ranges %v", rule, w.Ranges)
		}
	}
}

func TestMastersAreTheProposers(t *testing.T) {
	w := newWorld(t, "shards:8")
	for shard, proposers := range w.topology.ShardProposers(w.ns) {
		first, second, third := proposers[0].Read, proposers[1].Read, proposers[2].Read
		other := 1 + 2 + 3 + 4 - first - second - third
		for _, c := range []struct {
			dead, slow, portless []uint64
			want                 uint64
		}{
			{want: first},
			{dead: []uint64{first}, want: second},
			{slow: []uint64{first}, want: second},
			{dead: []uint64{first}, slow: []uint64{second}, want: third},
			{slow: []uint64{first, second, third}, want: first},
			{portless: []uint64{first, second, third}, want: other},
		} {
			w.dead, w.slow, w.portless = c.dead, c.slow, c.portless
			w.pass(time.Second)
			if got := w.masters()[shard]; got != c.want {
				t.Errorf("shard %d with %+v has the master %d", shard, c, got)
			}
		}
	}
}

func TestAFailureMovesOnlyTheSlotsOfItsNode(t *testing.T) {
	w := newWorld(t, "tag")
	w.dead = []uint64{2}
	w.pass(time.Second)
	if got := w.masters(); !slices.Equal(got, []uint64{1, 3, 3, 4}) {
		t.Errorf("the masters are %v", got)
	}
}

func TestANodeThatIsCutOffKeepsItsMap(t *testing.T) {
	w := newWorld(t, "shards:8")
	before := w.reply("slots")
	w.dead = []uint64{2, 3}
	w.pass(time.Second)
	if w.reply("slots") != before || !strings.Contains(w.reply("info"), "cluster_state:fail\r\n") {
		t.Errorf("the masters are %v, and the state is %q", w.masters(), w.reply("info"))
	}
	w.Map = &Map{}
	w.pass(time.Second)
	if got := w.reply("nodes"); !strings.HasPrefix(got, "-CLUSTERDOWN ") {
		t.Errorf("without an earlier map, the nodes are %q", got)
	}
}

func TestLostSlotsStayCovered(t *testing.T) {
	w := newWorld(t, "tag")
	w.slow = []uint64{1}
	for _, d := range []time.Duration{time.Second, HandoverTime - time.Second} {
		w.pass(d)
		if w.Own.Count() != 0 || w.Covered.Count() != partition.Slots/4 {
			t.Errorf("the node has %d slots, and covers %d", w.Own.Count(), w.Covered.Count())
		}
	}
	w.pass(time.Second)
	if w.Covered.Count() != 0 {
		t.Errorf("after the handover, the node covers %d slots", w.Covered.Count())
	}
}

func TestReplies(t *testing.T) {
	w := newWorld(t, "tag")
	w.dead = []uint64{4}
	w.pass(time.Second)
	id := strings.Repeat("0", 39)
	for line, want := range map[string]string{
		"NODES":             id + "1 n1:7407@0 myself,master - 0 0 1000000001000 connected 0-4095 12288-16383\n" + id + "2 n2:7407@0 master - 0 0 0 connected 4096-8191\n",
		"slots":             "*4\r\n*3\r\n:0\r\n:4095\r\n*3\r\n$2\r\nn1\r\n:7407\r\n$40\r\n" + id + "1\r\n",
		"shards":            "*3\r\n*4\r\n$5\r\nslots\r\n*4\r\n:0\r\n:4095\r\n:12288\r\n:16383\r\n$5\r\nnodes\r\n*1\r\n*14\r\n",
		"info":              "cluster_state:ok\r\ncluster_slots_assigned:16384\r\n",
		"keyslot foo":       ":12182\r\n",
		"keyslot a{foo}":    ":12182\r\n",
		"keyslot":           "-ERR wrong number of arguments for 'cluster|keyslot'",
		"myid":              id + "1",
		"replicas " + id:    "*0\r\n",
		"setslot 1 node 2":  "kvctl namespace set",
		"nonsense argument": "Try CLUSTER HELP.",
	} {
		if got := w.reply(line); !strings.Contains(got, want) {
			t.Errorf("CLUSTER %s is answered with %q, want %q in it", line, got, want)
		}
	}
}

func TestRedirects(t *testing.T) {
	w, r := newWorld(t, "tag"), &Redirects{}
	want := func(slot int, reply engine.Error) {
		t.Helper()
		if got := r.Moved(w.Map, slot, w.now); got != reply {
			t.Errorf("slot %d gets %q, want %q", slot, got, reply)
		}
	}
	want(5000, "")
	w.pass(settleTime)
	want(0, "")
	want(5000, "MOVED 5000 n2:7407")
	want(5000, "")
	want(5001, "MOVED 5001 n2:7407")
	w.dead = []uint64{2}
	w.pass(time.Second)
	want(5002, "")
	w.pass(settleTime)
	want(5000, "MOVED 5000 n3:7407")
	w.dead = []uint64{2, 3}
	w.pass(settleTime)
	want(5003, "")
}

func TestScansKeepTheirSlots(t *testing.T) {
	var first, second, both Slots
	first.addRange(0, 99)
	second.addRange(16000, 16383)
	both.addAll(&first)
	both.addAll(&second)
	cursors := &engine.Cursors{}
	cursor := (&Scan{first, 7}).Cursor(cursors, 0)
	for name, c := range map[string]struct {
		cursor  uint64
		covered Slots
		want    Scan
	}{
		"no change":         {cursor, first, Scan{first, 7}},
		"lost slots":        {cursor, Slots{}, Scan{first, 7}},
		"gained slots":      {cursor, second, Scan{both, 0}},
		"an unknown cursor": {cursor + 4, second, Scan{second, 0}},
		"all slots again":   {(&Scan{both, 9}).Cursor(cursors, 0), second, Scan{both, 9}},
	} {
		if got := ResumeScan(t.Context(), cursors, c.cursor, &c.covered); *got != c.want {
			t.Errorf("%s: the scan has %d slots and the position %d", name, got.Slots.Count(), got.Position)
		}
	}
}

func TestEventsOfAFailedMasterAreSentLater(t *testing.T) {
	w := newWorld(t, "tag")
	var got []string
	f := &EventFilter{Current: func() *Map { return w.Map }, Deliver: func(e Event) { got = append(got, e.Name) }}
	const own, ofSecond, ofFourth = 0, 5000, 16000
	f.Offer(Event{Name: "too old", Slot: ofFourth}, w.now)
	w.pass(withholdTime)
	f.Offer(Event{Name: "own", Slot: own}, w.now)
	f.Offer(Event{Name: "withheld", Slot: ofFourth}, w.now)
	f.Offer(Event{Name: "foreign", Slot: ofSecond}, w.now)
	w.dead = []uint64{4}
	w.pass(time.Second)
	f.Offer(Event{Name: "later", Slot: ofFourth}, w.now)
	f.Release(w.now)
	if want := []string{"own", "withheld", "later"}; !slices.Equal(got, want) {
		t.Errorf("the events are %q, want %q", got, want)
	}
	for range 100 {
		f.Offer(Event{Slot: ofSecond, Key: make([]byte, maxWithheldBytes/10)}, w.now)
	}
	if n := len(f.mu.withheld); n > 10 {
		t.Errorf("%d large events are withheld", n)
	}
}
