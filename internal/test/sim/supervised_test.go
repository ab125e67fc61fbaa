package sim_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// supervised are the settings of a node that Kubernetes runs.
func supervised(cfg *node.Config) { cfg.ReadyWhen, cfg.OnRemoved = "caught_up", "start_over" }

func readyz(t *testing.T, w *sim.World, name string) string {
	t.Helper()
	resp, err := httpGet(w, name, ":7401/readyz")
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return strings.TrimSpace(string(text))
}

func untilReady(t *testing.T, w *sim.World, name string) {
	t.Helper()
	for end := time.Now().Add(5 * time.Minute); readyz(t, w, name) != "ok"; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s is not ready: %s", name, readyz(t, w, name))
		}
	}
}

// A node is ready only when it has what it missed, by hints or with a new disk. Then it stays ready.
func TestReadyWhenCaughtUp(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Node: supervised}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		for round, wipe := range []bool{false, true} {
			w.Stop("node3")
			value := fmt.Sprint(round, strings.Repeat("x", 10_000))
			var versions [300]client.Version
			for i := range versions {
				versions[i] = put(t, c, fmt.Sprint("k", i), value).Version
			}
			if wipe {
				w.Wipe("node3")
			}
			w.Net.SetLatency(func(_, _ string) (base, jitter time.Duration) { return 50 * time.Millisecond, 0 })
			w.Start("node3")
			untilReady(t, w, "node3")
			w.Isolate("node3")
			stored := onDisk(t, w, "node3")
			w.Reconnect("node3")
			w.Net.SetLatency(func(_, _ string) (base, jitter time.Duration) { return 0, 0 })
			for i, v := range versions {
				if uint64(stored[fmt.Sprint("k", i)].Version.Time) != v.Timestamp {
					t.Fatalf("with a new disk: %v: node3 was ready without k%d", wipe, i)
				}
			}
			w.Start("node3")
			untilReady(t, w, "node3")
		}
		w.Isolate("node3")
		put(t, c, "k0", "a hint", client.W("2"))
		w.Reconnect("node3")
		if got := readyz(t, w, "node3"); got != "ok" {
			t.Errorf("with a later hint: %s", got)
		}
	})
}

// A node that was replaced meanwhile keeps its directory while another replica is missing, and then joins again.
func TestStartOver(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 4, Orchestrators: 1, Node: supervised}, func(t *testing.T, w *sim.World) {
		c, ctl := w.Client(), w.Control("orch1")
		defer c.Close()
		put(t, c, "k", "v")
		set := func(values map[string]string) {
			if _, err := ctl.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
				t.Fatal(err)
			}
		}
		untilRemoved := func(old uint64) {
			for end := time.Now().Add(10 * time.Minute); agreedTopology(t, ctl).Node(old) != nil; time.Sleep(time.Second) {
				if time.Now().After(end) {
					t.Fatalf("#%d is not removed", old)
				}
			}
		}
		set(map[string]string{"replace_after": "20s", "join": "auto", "health_checks.interval": "2s", "health_checks.timeout": "1s"})
		old := incarnation(t, w, "node4")
		w.Stop("node4")
		untilRemoved(old)
		set(map[string]string{"replace_after": "1h"})
		w.Stop("node1")
		time.Sleep(10 * time.Second)
		started := make(chan error)
		go func() { started <- w.TryStart("node4") }()
		time.Sleep(30 * time.Second)
		if got := readyz(t, w, "node4"); !strings.Contains(got, "removed") || agreedTopology(t, ctl).Resolve("node4") != nil {
			t.Fatalf("while node1 is down, node4 says: %s", got)
		}
		w.Start("node1")
		if err := <-started; err != nil {
			t.Fatal(err)
		}
		untilReady(t, w, "node4")

		// The same happens to a node that runs when it is removed.
		time.Sleep(2 * time.Minute)
		set(map[string]string{"replace_after": "20s"})
		second := incarnation(t, w, "node4")
		w.Isolate("node4")
		untilRemoved(second)
		w.Reconnect("node4")
		time.Sleep(2 * time.Minute)
		untilReady(t, w, "node4")
		if third := incarnation(t, w, "node4"); second == old || third == second || !agreedTopology(t, ctl).HasDataOn(third) {
			t.Errorf("node4 was #%d, #%d and #%d; the last one should have slots", old, second, third)
		}
		want(t, c, "k", "v", client.R("all"))
	})
}

// A node that was given up has the last copy of some records, and keeps it.
func TestLostNodeDoesNotStartOver(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 5, Orchestrators: 1, Node: supervised}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		for i := range 50 {
			put(t, c, fmt.Sprint("k", i), "v", client.W("all"))
		}
		had := len(onDisk(t, w, "node4"))
		w.Stop("node5")
		time.Sleep(3 * time.Minute)
		if _, err := w.Control("orch1").AcceptLoss(t.Context(), &adminv1.AcceptLossRequest{}); err != nil {
			t.Fatal(err)
		}
		go w.TryStart("node4") // it ends when the node is stopped
		time.Sleep(10 * time.Minute)
		if got := readyz(t, w, "node4"); !strings.Contains(got, "the last copy") {
			t.Errorf("node4 says: %s", got)
		}
		if has := len(onDisk(t, w, "node4")); has != had || had == 0 {
			t.Errorf("node4 had %d records, and has %d", had, has)
		}
	})
}

// A node that does not reach a healthy one cannot know whether that keeps hints for it.
func TestNotReadyWithoutAHealthyPeer(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Node: supervised}, func(t *testing.T, w *sim.World) {
		w.Stop("node3")
		w.Net.Cut(w.Host("node3"), w.Host("node1"))
		w.Start("node3")
		time.Sleep(time.Minute)
		if got := readyz(t, w, "node3"); !strings.Contains(got, "does not reach node1") {
			t.Errorf("node3 says: %s", got)
		}
		w.Net.Heal(w.Host("node3"), w.Host("node1"))
		untilReady(t, w, "node3")
	})
}

// All other processes were set back to a time before the node joined, so only its directory has what was written since.
func TestNodeOfALaterTimeDoesNotStartOver(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Node: supervised}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		if _, err := w.Control("orch1").UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"join": "auto"}}); err != nil {
			t.Fatal(err)
		}
		others, copies := []string{"orch1", "node1", "node2", "node3"}, map[string]*vfs.MemFS{}
		for _, name := range others {
			copies[name] = w.CopyDisk(name)
		}
		w.AddNode("node4", "z1")
		w.Start("node4")
		time.Sleep(3 * time.Minute)
		for i := range 50 {
			put(t, c, fmt.Sprint("k", i), "v", client.W("all"))
		}
		had := len(onDisk(t, w, "node4"))
		for _, name := range others {
			w.Stop(name)
			w.SetDisk(name, copies[name])
		}
		for _, name := range others {
			w.Start(name)
		}
		time.Sleep(10 * time.Second)
		go w.TryStart("node4") // it ends when the node is stopped
		time.Sleep(time.Minute)
		if got := readyz(t, w, "node4"); !strings.Contains(got, "older data") {
			t.Errorf("node4 says: %s", got)
		}
		if has := len(onDisk(t, w, "node4")); has != had || had == 0 {
			t.Errorf("node4 had %d records, and has %d", had, has)
		}
	})
}
