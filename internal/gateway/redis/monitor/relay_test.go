package monitor

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
)

func newHub(t *testing.T) *pubsub.Hub {
	hub := pubsub.New(pubsub.Config{Peers: func(func(uint64, grpc.ClientConnInterface) bool) {}, Metrics: prometheus.NewRegistry()})
	t.Cleanup(hub.Close)
	return hub
}

func TestANodeReportsOnlyWhileAMonitorAnnouncesItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(newHub(t), nil)
		for range 10 {
			r.Announce(t.Context(), 7)
			time.Sleep(3 * AnnounceInterval)
			if r.Idle() || !r.Watches(7) || r.Watches(8) {
				t.Fatalf("the node watches %v", r.timers())
			}
		}
		time.Sleep(lease)
		if !r.Idle() {
			t.Error("the node reports to a monitor that has gone")
		}
	})
}

func TestLinesThatCannotBeSentAreCounted(t *testing.T) {
	hub := newHub(t)
	var send func()
	r, monitor := New(hub, func(f func()) { send = f }), hub.NewSubscriber(nil)
	if err := monitor.Subscribe(Topic(7), ""); err != nil {
		t.Fatal(err)
	}
	command := Command{Args: [][]byte{bytes.Repeat([]byte("x"), 4000)}}
	fitting := maxPendingBytes / len(command.appendLine(nil, time.Now()))
	for range fitting + 25 {
		r.Report(7, command)
	}
	send()
	var got string
	_ = monitor.Drain(func(all []pubsub.Delivery) error {
		got = string(all[0].Payload)
		return nil
	})
	if lines := strings.Count(got, "\n"); lines != fitting+1 || !strings.HasSuffix(got, "\"(25 commands of a node were dropped)\"\r\n") {
		t.Errorf("%d lines, want %d; the end is %q", lines, fitting+1, got[max(len(got)-80, 0):])
	}
}

func TestLines(t *testing.T) {
	long := strings.Repeat("x", maxWordBytes)
	for command, want := range map[string]string{
		"set k \"\\\r\n\t\x00\xff":        `"set" "k" "\"\\\r\n\t\x00\xff"`,
		"AUTH alice secret":               `"AUTH" "(redacted)" "(redacted)"`,
		"hello 3 auth alice secret":       `"hello" "3" "auth" "(redacted)" "(redacted)"`,
		"hello auth alice secret":         `"hello" "(redacted)" "(redacted)" "(redacted)"`,
		"get " + long + "abc":             `"get" "` + long + `... (3 more bytes)"`,
		strings.Repeat(long+" ", 20) + "": strings.Repeat(`"`+long+`" `, 16) + `"... (5 more arguments)"`,
	} {
		c := Command{Database: 2, Address: "10.0.0.1:5", Args: bytes.Split([]byte(command), []byte(" "))}
		if got := string(c.appendLine(nil, time.Unix(12, 34_000))); got != "+12.000034 [2 10.0.0.1:5] "+want+"\r\n" {
			t.Errorf("%.40q is shown as %.200q", command, got)
		}
	}
}
