package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// grants gives rights to a user or takes them, and returns the nodes that could not be reached.
func grants(t *testing.T, ctl adminv1.ControlServiceClient, take bool, user string, rights topology.Rights, namespace string) []string {
	t.Helper()
	g := &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}
	e := &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: user}, Edit: &adminv1.AccessEdit_Grant{Grant: g}}
	if take {
		e.Edit = &adminv1.AccessEdit_Revoke{Revoke: g}
	}
	return access(t, ctl, e).GetBehind()
}

func access(t *testing.T, ctl adminv1.ControlServiceClient, edits ...*adminv1.AccessEdit) *adminv1.ChangeAccessResponse {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		resp, err := ctl.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: edits})
		cancel()
		if err == nil {
			return resp
		}
		if kverror.AsError(err).Code != codes.Unavailable || time.Now().After(end) { // else a process has crashed
			t.Fatal(err)
		}
	}
}

func addUser(name string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}
}

// A user whose rights are revoked reads and writes nothing after the change is acknowledged: through no node, over no
// open stream, and also while nodes crash or are cut off from the orchestrators. Other users notice nothing.
func TestRevokedUsersDoNothing(t *testing.T) {
	world(t, sim.Config{Seed: 7, Nodes: 3, Orchestrators: 3}, func(t *testing.T, w *sim.World) {
		ctl := w.ControlAs("root", "node1")
		access(t, ctl, addUser("root"), addUser("alice"), addUser("bob"))
		grants(t, ctl, false, "root", topology.Operate, "")
		grants(t, ctl, false, "bob", topology.Read|topology.Write, "default")
		if _, err := ctl.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}}); err != nil {
			t.Fatal(err)
		}
		// since is when the present revocation was acknowledged, in nanoseconds. It is 0 while alice may have rights.
		var since atomic.Int64
		var allowed, refused atomic.Int64
		stop := make(chan struct{})
		var load sync.WaitGroup
		run := func(user string, patience time.Duration, done func(began time.Time, err error)) {
			for i := range 4 {
				c := w.ClientAs(user)
				load.Go(func() {
					defer c.Close()
					for n := 0; ; n++ {
						select {
						case <-stop:
							return
						case <-time.After(7 * time.Millisecond):
						}
						ctx, cancel := context.WithTimeout(context.Background(), patience)
						key, began := fmt.Append(nil, user, i), time.Now()
						var err error
						switch n % 3 {
						case 0:
							_, err = c.Put(ctx, key, fmt.Append(nil, n))
						case 1:
							_, err = c.Get(ctx, key)
						case 2:
							_, _, err = c.ScanPage(ctx, client.Range{Prefix: []byte(user)}, nil)
						}
						cancel()
						done(began, err)
					}
				})
			}
		}
		grants(t, ctl, false, "alice", topology.Read|topology.Write, "default")
		run("alice", 300*time.Millisecond, func(began time.Time, err error) {
			if err != nil {
				if strings.Contains(err.Error(), "user alice may not") {
					refused.Add(1)
				}
				return
			}
			allowed.Add(1)
			if at := since.Load(); at != 0 && began.UnixNano() > at {
				t.Errorf("alice gets something done %s after her rights were revoked", began.Sub(time.Unix(0, at)))
			}
		})
		run("bob", 5*time.Second, func(_ time.Time, err error) {
			if err != nil {
				t.Errorf("bob is refused: %v", err)
			}
		})
		for round := range 12 {
			before := allowed.Load()
			time.Sleep(300 * time.Millisecond)
			node := fmt.Sprint("node", round%3+1)
			switch round % 4 {
			case 1:
				w.Crash(node, sim.Kill)
				w.Start(node)
			case 2:
				w.Crash(fmt.Sprint("orch", round%3+1), sim.Kill)
				w.Start(fmt.Sprint("orch", round%3+1))
				time.Sleep(3 * time.Second)
			}
			behind := grants(t, ctl, true, "alice", topology.Read|topology.Write, "default")
			if len(behind) == 0 {
				since.Store(time.Now().UnixNano())
			}
			time.Sleep(500 * time.Millisecond)
			since.Store(0)
			if allowed.Load() == before {
				t.Errorf("round %d: alice did nothing while she had the right to", round)
			}
			grants(t, ctl, false, "alice", topology.Read|topology.Write, "default")
		}
		close(stop)
		load.Wait()
		t.Logf("alice did %d operations and was refused %d", allowed.Load(), refused.Load())
		if refused.Load() == 0 {
			t.Error("alice was never refused anything")
		}
	})
}

// If a change is repeated because its response was lost, it is acknowledged by all nodes again, except for those that the
// response names.
func TestRepeatedChangeOfAccessIsAwaited(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		ctl := w.Control("orch1")
		access(t, ctl, addUser("alice"))
		grants(t, ctl, false, "alice", topology.Read, "default")
		w.Isolate("node3")
		for range 2 {
			if behind := grants(t, ctl, true, "alice", topology.Read, "default"); !slices.Equal(behind, []string{"node3"}) {
				t.Errorf("behind are %v, want node3", behind)
			}
		}
		w.Reconnect("node3")
	})
}

// An application that creates its namespace at each start also starts where an operator has done that, and it may only read and write.
func TestCreatingANamespaceWithoutThePermission(t *testing.T) {
	world(t, sim.Config{Seed: 7, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		ctl := w.ControlAs("root", "node1")
		access(t, ctl, addUser("root"), addUser("bob"))
		grants(t, ctl, false, "root", topology.Operate, "")
		grants(t, ctl, false, "bob", topology.Read|topology.Write, "default")
		if _, err := ctl.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		c := w.ClientAs("bob")
		defer c.Close()
		for name, want := range map[string]error{"default": client.ErrNamespaceExists, "new": client.ErrNotAllowed} {
			if err := c.CreateNamespace(t.Context(), name, client.NamespaceSettings{}); !errors.Is(err, want) {
				t.Errorf("creating %s: %v, want %v", name, err, want)
			}
		}
		if err := c.DropNamespace(t.Context(), "default"); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("dropping: %v", err)
		}
	})
}
