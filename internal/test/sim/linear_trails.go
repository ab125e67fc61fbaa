package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// A trail is one or two counters, to which each transaction adds 1. So a watch can tell whether it has missed a write, whatever the client
// was told. Trails rest between bursts, and nobody reads them: that would soon settle what a minority has accepted.
const (
	trails      = 9
	trailPrefix = "trail"
)

// trailKeys returns one key, two with one tag, or two with different tags.
func trailKeys(i int) []string {
	return []string{fmt.Sprintf("%s%da{t%d}", trailPrefix, i, i), fmt.Sprintf("%s%db{t%d}", trailPrefix, i, i+i%3/2*trails)}[:min(1+i%3, 2)]
}

func (l *linear) leaveTrail(rng *rand.Rand, trail int) {
	request := &kvv1.CommitRequest{Namespace: linearSpace}
	for _, key := range trailKeys(trail) {
		request.Operations = append(request.Operations, &kvv1.BatchOperation{Key: []byte(key), Increment: new(int64(1))})
	}
	for !l.stop.Load() {
		pause(rng, 10)
		node := kvv1.NewKVServiceClient(l.r.conns[oneOf(rng, l.r.linearNodes()...)])
		for range 1 + rng.IntN(3) {
			if _, err := within(opTimeout, node.Commit, request); err == nil {
				l.count("step of a trail")
			}
		}
	}
}

// skippedWrite describes the gap between a copy and a change of an ordered watch, or returns "".
func skippedWrite(copy map[string]client.Change, c client.Change) string {
	if had := copy[string(c.Key)].Value; strings.HasPrefix(string(c.Key), trailPrefix) && amount(client.Value{Value: c.Value}) > amount(client.Value{Value: had})+1 {
		return fmt.Sprintf("is told %s=%s (%s) after %q", c.Key, c.Value, c.Version, had)
	}
	return ""
}

// tornTransaction describes a transaction of the trails, the bank or the hoard of which a copy has a part, or returns "".
func (c RunConfig) tornTransaction(copy map[string]client.Change) string {
	describe := func(keys []string) (text string) {
		for _, key := range keys {
			text += fmt.Sprintf(" %s=%s (%s)", key, copy[key].Value, copy[key].Version)
		}
		return "has part of a transaction:" + text
	}
	for i := range trails {
		if keys := trailKeys(i); string(copy[keys[0]].Value) != string(copy[keys[len(keys)-1]].Value) {
			return describe(keys)
		}
	}
	for _, keys := range [][]string{topology.Convert(accounts(), func(key []byte) string { return string(key) }), c.hoardKeys()} {
		sum := int64(0)
		for _, key := range keys {
			sum += amount(client.Value{Value: copy[key].Value})
		}
		if sum != 0 {
			return describe(keys)
		}
	}
	return ""
}

// rereadTrails reads the trails from the beginning, without the log of each node in turn. After some faults the other logs are too short.
func (l *linear) rereadTrails(c *client.Client) {
	if !l.r.cfg.feeds() {
		return
	}
	for _, n := range l.r.topologies.latest().Members() {
		reveal := l.r.faults.messages.add(messageFault{kind: logReads, mishap: lostCall, percent: 100, to: n.Incarnation})
		if wrong := l.readTrails(c); wrong != "" {
			l.r.history.violate(invariant.WatchMissesNothing, "without the log of %s, a watch %s", n.Name, wrong)
		}
		reveal()
	}
}

func (l *linear) readTrails(c *client.Client) (wrong string) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	copy, last := map[string]client.Change{}, uint64(0)
	for change, err := range c.Watch(ctx, client.Range{Prefix: []byte(trailPrefix)},
		client.Namespace(linearSpace), client.FromTime(l.r.history.began), client.Until(time.Now().Add(-6*time.Second)), client.NoList()) {
		if err != nil {
			l.r.history.Note("the trails cannot be read again: %v", err)
			return ""
		}
		if change.Timestamp > last {
			wrong, last = l.r.cfg.tornTransaction(copy), change.Timestamp
		}
		if wrong += skippedWrite(copy, change); wrong != "" {
			return wrong
		}
		if change.Version.Compare(copy[string(change.Key)].Version) > 0 {
			copy[string(change.Key)] = change
		}
	}
	l.r.count(l.r.report.Linear, "trails read again")
	return l.r.cfg.tornTransaction(copy)
}
