package feed_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const holdKey = "{a}hold"

// takeSlowly is a large program that replaces holdKey if that has a value. Its text says how long it runs.
func takeSlowly(_ context.Context, _ string, program []byte, tx *coordinator.Tx) (caspaxos.Verdict, []byte) {
	if tx.LargeBytes() == 0 {
		return caspaxos.TooLarge, nil
	}
	runs, _ := time.ParseDuration(string(program))
	time.Sleep(runs)
	if hold, err := tx.Get([]byte(holdKey)); err != nil || hold.Kind != record.Value {
		return caspaxos.Declined, nil
	}
	if tx.Put([]byte(holdKey), []byte("taken"), 0, 0, false) != nil {
		return caspaxos.Declined, nil
	}
	return caspaxos.Applied, []byte("taken")
}

// The program locks its partition 2 s before the hold expires. Another value of that partition does expire at that time.
func TestALargeProgramAvertsAnExpiry(t *testing.T) {
	for name, scenario := range map[string]struct {
		runs time.Duration
		// others is how many values of another partition expire meanwhile. A watch has room for 300, so it searches during the lock.
		others int
	}{
		"it writes after the expiry":            {3 * time.Second, 0},
		"it outlasts a read":                    {9 * time.Second, 0},
		"it writes after the expiry, searching": {3 * time.Second, 600},
		"it writes before it, searching":        {time.Second, 600},
	} {
		t.Run(name, func(t *testing.T) {
			withRule(t, "tag", func(c *cluster) {
				token := c.expiriesToken()
				for i := range scenario.others {
					c.putFor(3100*time.Millisecond+time.Duration(i)*time.Millisecond, fmt.Sprint("{b}", i))
				}
				c.putFor(5*time.Second, holdKey, "{a}left")
				locks := time.Now().Add(3 * time.Second)
				watches := map[string]*stream{
					"ordered":   c.resume(token),
					"unordered": c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: true}),
				}
				time.Sleep(time.Until(locks))
				ns := c.state.Topology.Namespace("default")
				reply, _, err := c.nodes[serving].coordinator.Run(c.Context(), ns, [][]byte{[]byte(holdKey)}, []byte(scenario.runs.String()), 1, false)
				if c.must(err); string(reply) != "taken" {
					c.Fatalf("the program has replied %q", reply)
				}
				time.Sleep(settle)
				watches["resumed"] = c.resume(token)
				watches["begun during the lock"] = c.watch(&kvv1.WatchRequest{Expiries: true, FromMs: uint64(locks.UnixMilli() + 50)})
				time.Sleep(settle)
				for kind, s := range watches {
					s.stop()
					told := strings.Join(s.told, " ")
					if strings.Contains(told, "hold expired") || !strings.Contains(told, "hold=taken") || strings.Count(told, "expired") != 1+scenario.others {
						c.Errorf("the %s watch has ended with %v, and told %d expiries: ...%s", kind, s.err, strings.Count(told, "expired"), told[max(0, len(told)-80):])
					}
				}
			})
		})
	}
}
