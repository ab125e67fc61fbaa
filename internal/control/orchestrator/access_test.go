package orchestrator

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim/simnet"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// epochNode is a node that reports an epoch.
type epochNode struct {
	adminv1.UnimplementedStatusServiceServer
	incarnation uint64
	epoch       atomic.Uint64
}

func (n *epochNode) GetNodeStatus(context.Context, *adminv1.GetNodeStatusRequest) (*adminv1.GetNodeStatusResponse, error) {
	return &adminv1.GetNodeStatusResponse{Status: &adminv1.NodeStatus{Incarnation: n.incarnation, State: adminv1.NodeStatus_STATE_SERVING, Epoch: n.epoch.Load()}}, nil
}

// A change is acknowledged as soon as all nodes have applied it. Those that cannot be reached, or do
// not get on with it, are named.
func TestChangesAreAwaited(t *testing.T) {
	s, cfg := ringOf(t, 3)
	now := s.Topology.Epoch
	for _, tc := range []struct {
		name      string
		applies   [3]time.Duration // after how long the nodes apply the epoch; 0: they have it
		cut       string
		want      []string
		took      time.Duration
		tolerance time.Duration
	}{
		{name: "all have it", took: 0, tolerance: 20 * time.Millisecond},
		{name: "one is slow", applies: [3]time.Duration{0, 400 * time.Millisecond, 10 * time.Millisecond}, took: 400 * time.Millisecond, tolerance: 2 * lastPoll},
		{name: "one is cut off", cut: "n2", want: []string{"n2"}, took: reachTimeout, tolerance: 2 * lastPoll},
		{name: "one does not apply it", applies: [3]time.Duration{time.Hour, 0, 0}, want: []string{"n1"}, took: applyTimeout, tolerance: 2 * lastPoll},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := simnet.New(1)
				o := &Orchestrator{cfg: *cfg, machine: new(machine), transport: rpc.Transport{Dial: network.Dialer("orch")}}
				o.cfg.Logger, o.cfg.Seams.WallClock = slog.New(slog.DiscardHandler), func() int64 { return time.Now().UnixMilli() }
				o.health = newProbes(o)
				o.machine.set(s)
				for i := range tc.applies {
					n := &s.Topology.Nodes[i]
					listener, err := network.Listen(n.Address)
					if err != nil {
						t.Fatal(err)
					}
					node, server := &epochNode{incarnation: n.Incarnation}, rpc.Transport{}.NewServer()
					node.epoch.Store(now - 1)
					time.AfterFunc(tc.applies[i], func() { node.epoch.Store(now) })
					adminv1.RegisterStatusServiceServer(server, node)
					go server.Serve(listener)
					defer server.Stop()
				}
				if tc.cut != "" {
					network.Cut("orch", tc.cut)
				}
				run, stop := context.WithCancel(t.Context())
				stopped := make(chan struct{})
				go func() { defer close(stopped); o.health.run(run) }()
				synctest.Wait()
				began := time.Now()
				behind := o.awaitEpoch(t.Context(), s.Topology)
				if took := time.Since(began); !slices.Equal(behind, tc.want) || took < tc.took-tc.tolerance || took > tc.took+tc.tolerance {
					t.Errorf("behind are %v after %s, want %v after %s", behind, took, tc.want, tc.took)
				}
				stop()
				<-stopped
			})
		})
	}
}

// Nobody waits for data directories that no process has.
func TestNodesThatMayRun(t *testing.T) {
	top := &topology.Topology{Nodes: []topology.Node{
		{Incarnation: 1, Name: "wiped", Address: "a:1"}, {Incarnation: 2, Name: "lost", LostEpoch: 7}, {Incarnation: 3, Name: "moved", Address: "b:1"},
		{Incarnation: 4, Name: "wiped", Address: "a:1"}, {Incarnation: 5, Name: "moved", Address: "c:1"},
	}}
	var got []uint64
	for _, n := range running(top) {
		got = append(got, n.Incarnation)
	}
	if want := []uint64{3, 4, 5}; !slices.Equal(got, want) {
		t.Errorf("%d, want %d", got, want)
	}
}

// While a process would be locked out, or may be, access stays as it is, and the error says of each what
// to do.
func TestWhoWouldBeLockedOut(t *testing.T) {
	fine := &adminv1.AccessStatus{Cluster: "shop"}
	c := census{
		nodes: map[string]*adminv1.NodeStatus{
			"n1": {Access: fine}, "n2": nil, "n4": {Access: &adminv1.AccessStatus{NotAProcess: "its certificate has no URI"}},
			"n5": {Access: &adminv1.AccessStatus{Cluster: "other"}},
		},
		orchestrators: map[string]*adminv1.OrchestratorStatus{"o1": {Access: fine}, "o2": nil},
	}
	want := []string{
		"node n2 does not answer: start it, or remove it with kvctl node decommission",
		"node n4 would be taken for a user: its certificate has no URI",
		`node n5 would be taken for a user: its certificate names cluster "other", and that of the orchestrators' leader "shop"`,
		"orchestrator o2 does not answer: start it",
	}
	if got := c.lockedOut("shop"); !slices.Equal(got, want) {
		t.Errorf("%q\nwant %q", got, want)
	}
	ready := census{nodes: map[string]*adminv1.NodeStatus{"n1": {Access: fine}}, orchestrators: map[string]*adminv1.OrchestratorStatus{"o1": {Access: fine}}}
	if out := ready.lockedOut("shop"); len(out) > 0 {
		t.Errorf("a cluster that is ready is refused: %q", out)
	}
}

// Nobody turns checks on who could not turn them off again.
func TestWhoMayTurnAccessOn(t *testing.T) {
	s, _ := ringOf(t, 3)
	u, err := s.UpdateAccess(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{
		{Of: &adminv1.AccessEdit_User{User: "alice"}, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}},
		{Of: &adminv1.AccessEdit_User{User: "alice"}, Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Rights: topology.Operate.Proto()}}},
		{Of: &adminv1.AccessEdit_User{User: "bob"}, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}},
		{Of: &adminv1.AccessEdit_User{User: "bob"}, Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: "*", Rights: topology.OfNamespace.Proto()}}},
	}}, 1)
	if err != nil {
		t.Fatal(err)
	}
	if s, _, err = s.Apply(&topologyv1.Command{Access: u.Change}); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		who  access.Who
		want string
	}{
		{access.Who{User: "alice"}, ""},
		{access.Who{User: "n1", Process: true}, ""},
		{access.Who{User: "bob"}, "user bob may not operate the cluster"},
		{access.Who{User: "mallory"}, "user mallory may not operate the cluster"},
		{access.Who{}, "does not say who you are"},
	} {
		err := keepsOut(s.Topology, topology.AccessOn, tc.who)
		if (err == nil) != (tc.want == "") || err != nil && (kverror.AsError(err).Reason != "LOCKED_OUT" || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%+v turns access on: %v, want %q", tc.who, err, tc.want)
		}
		for _, mode := range []topology.AccessMode{topology.AccessOff, topology.AccessWarn} {
			if err := keepsOut(s.Topology, mode, tc.who); err != nil {
				t.Errorf("%+v sets access to %s: %v", tc.who, mode, err)
			}
		}
	}
}

func TestSettingAccess(t *testing.T) {
	s, _ := ringOf(t, 3)
	s, u := update(t, s, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "warn"}})
	if v := s.SettingsInUse(); v.What != "access off → warn" || v.Settings != u.after.Settings || v.Settings.Access != topology.AccessWarn {
		t.Errorf("%v leads to %+v, want %+v", u.cmd, v, u.after)
	}
	s, u = update(t, s, &adminv1.UpdateSettingsRequest{RollbackTo: 1})
	if s.Topology.Settings.Access != topology.AccessOff || u.cmd.Access != nil {
		t.Errorf("back to version 1 of the settings, access is %s", s.Topology.Settings.Access)
	}
}
