package console_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// sectionOf returns the HTML of a section of a page.
func sectionOf(page, id string) string {
	_, rest, _ := strings.Cut(page, `<section id="`+id+`">`)
	html, _, _ := strings.Cut(rest, "</section>")
	return html
}

func TestEachFactOnceInPlainWords(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		says := func(path, section, want string) {
			t.Helper()
			if got := textOf(sectionOf(s.get(path), section)); got != want {
				t.Errorf("%s says\n%swant\n%s", section, got, want)
			}
		}
		s.Run("namespace", "create", "orders").Want(t, 0)
		says("", "now-health", "every key can be read and written\n")
		says("ring", "ring-verdict", "every key has enough replicas to be read and written\n")
		s.Crash("node3", sim.Kill)
		time.Sleep(30 * time.Second)
		says("", "now-health", "node3 is down; every key can be read and written\n"+
			"only 2 of 3 replicas work for some keys; if one more fails, those keys cannot be written\n")
		s.Crash("node2", sim.Kill)
		time.Sleep(30 * time.Second)
		says("", "now-health", "node2 and node3 are down; some keys cannot be read or written\nall keys have too few working replicas to be read or written\n")
		for _, path := range []string{"", "capacity", "namespaces"} {
			hides(t, textOf(s.get(path)), "slot", "W=", "R=", "p99", ", #")
		}
	})
}

func TestOnlyWhatDiffersFromTheDefaults(t *testing.T) {
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.Run("namespace", "create", "plain").Want(t, 0)
		s.Run("namespace", "create", "cache", "--n", "2", "--w", "one", "--ttl", "1h").Want(t, 0)
		s.Run("namespace", "set", "cache", "--hints=off").Want(t, 0)
		shows(t, s.get(""), "namespace plain created: 3 replicas", "namespace cache set: no hints",
			"namespace cache created: 2 replicas, writes wait for 1 replica, records expire after 1h")
		shows(t, s.get("namespaces"), "writes wait for 1 replica, no hints, records expire after 1h")
		for _, path := range []string{"", "namespaces"} {
			hides(t, s.get(path), "read repair", "audit", "reporting", "no feed", "not scheduled", "quorum")
		}
	})
}

// For a moment after a node has died, the last reports of the other nodes still say that they reach it.
func TestNoEventCallsADeadNodeHealthy(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		doubts := 0
		for _, way := range []struct{ end, begin func(string) }{{func(name string) { s.Crash(name, sim.Kill) }, s.Start}, {s.Pause, s.Resume}} {
			time.Sleep(time.Minute)
			before := s.Run("events").Want(t, 0).Stdout
			way.end("node2")
			var said string
			for range 10 {
				page := s.get("")
				said += textOf(sectionOf(page, "now-health") + sectionOf(page, "now-nodes"))
			}
			events := strings.TrimPrefix(s.Run("events").Want(t, 0).Stdout, before)
			doubts += strings.Count(events, "orch1")
			shows(t, events, "is unhealthy")
			if claim := regexp.MustCompile(`(?m)^.*(is healthy|nodes can\b).*$`).FindString(events + said); claim != "" {
				t.Errorf("node2 is dead, and yet: %s", claim)
			}
			way.begin("node2")
		}
		if doubts == 0 {
			t.Error("no check of orch1 came before the reports of the nodes")
		}
	})
}
