package feed_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// takeSlowly is a large program. Its text says how long it runs, and which keys it then overwrites. It replies with those that had no value.
func takeSlowly(_ context.Context, _ string, program []byte, tx *coordinator.Tx) (_ caspaxos.Verdict, reply []byte) {
	if tx.LargeBytes() == 0 {
		return caspaxos.TooLarge, nil
	}
	words := strings.Fields(string(program))
	runs, _ := time.ParseDuration(words[0])
	time.Sleep(runs)
	reply = []byte(" ") // an empty one would count as forgotten
	for _, key := range words[1:] {
		found, err := tx.Get([]byte(key))
		if err != nil || tx.Put([]byte(key), []byte("taken"), 0, 0, false) != nil {
			return caspaxos.Declined, nil
		}
		if found.Kind != record.Value {
			reply = fmt.Appendf(reply, "%s ", key)
		}
	}
	return caspaxos.Applied, reply
}

// take runs takeSlowly.
func (c *cluster) take(runs time.Duration, keys ...string) (absent []string) {
	var declared [][]byte
	for _, key := range keys {
		declared = append(declared, []byte(key))
	}
	program := fmt.Append(nil, runs, " ", strings.Join(keys, " "))
	reply, _, err := c.nodes[serving].coordinator.Run(c.Context(), c.state.Topology.Namespace("default"), declared, program, 1, false)
	if err != nil {
		c.Errorf("the program has failed: %v", err)
	}
	return strings.Fields(string(reply))
}

// watchesOfExpiries returns an ordered watch from a token, and an unordered one.
func (c *cluster) watchesOfExpiries(token []byte) map[string]*stream {
	return map[string]*stream{"ordered": c.resume(token), "unordered": c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: true})}
}

// The program locks its partition before the hold expires. Another value of that partition does expire at that time.
func TestALargeProgramAvertsAnExpiry(t *testing.T) {
	const hold = "{a}hold"
	for name, scenario := range map[string]struct {
		// These count from the lock. At begins, a further watch does.
		begins, expires, runs time.Duration
		// others is how many values of another partition expire just before the hold. A watch has room for 300, so it searches then.
		others int
	}{
		"it writes after the expiry":                {0, 2 * time.Second, 3 * time.Second, 0},
		"it outlasts a read":                        {0, 2 * time.Second, 9 * time.Second, 0},
		"it writes after the expiry, searching":     {0, 2 * time.Second, 3 * time.Second, 600},
		"it writes before it, searching":            {0, 2 * time.Second, time.Second, 600},
		"the lock is older than a watch looks back": {15 * time.Second, 18 * time.Second, 20 * time.Second, 0},
		"it is older than a search looks back":      {0, 18 * time.Second, 20 * time.Second, 600},
	} {
		for rule, keys := range map[string][]string{"tag": {hold}, "shards:2": {hold, "{b}paid"}} {
			t.Run(name+", "+rule, func(t *testing.T) {
				withRule(t, rule, func(c *cluster) {
					token := c.expiriesToken()
					locks := time.Now().Add(3 * time.Second)
					ttl := time.Until(locks) + scenario.expires
					for i := range scenario.others {
						c.putFor(ttl-1900*time.Millisecond+time.Duration(i)*time.Millisecond, fmt.Sprint("{b}", i))
					}
					c.putFor(ttl, hold, "{a}left")
					watches := c.watchesOfExpiries(token)
					time.Sleep(time.Until(locks))
					absent := make(chan []string)
					go func() { absent <- c.take(scenario.runs, keys...) }()
					time.Sleep(scenario.begins + 50*time.Millisecond)
					during := uint64(time.Now().UnixMilli())
					watches["begun during the lock"] = c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: true})
					if slices.Contains(<-absent, hold) {
						c.Fatal("the program has found the hold expired")
					}
					time.Sleep(settle)
					watches["resumed"] = c.resume(token)
					watches["begun later, from during the lock"] = c.watch(&kvv1.WatchRequest{Expiries: true, FromMs: during})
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
}

// The clocks of the replicas are ahead of the proposer's, so a reader may have been told that the first values have expired.
func TestWatchesAgreeWithALargeProgramOnWhatHasExpired(t *testing.T) {
	withRule(t, "tag", func(c *cluster) {
		watches := c.watchesOfExpiries(c.expiriesToken())
		var keys []string
		for i := range 8 {
			keys = append(keys, fmt.Sprint("{a}", i))
			c.putFor(3*time.Second+time.Duration(i)*50*time.Millisecond, keys[i])
		}
		time.Sleep(3 * time.Second)
		for id := range uint64(3) {
			c.must(c.nodes[id+1].clock.ObserveTimestamp(hlc.At(time.Now().UnixMilli() + 175)))
		}
		absent := c.take(time.Second, keys...)
		if !slices.Equal(absent, keys[:4]) {
			c.Fatalf("the program has found %v expired", absent)
		}
		time.Sleep(settle)
		for kind, s := range watches {
			s.stop()
			for _, key := range keys {
				expired, taken := slices.Index(s.told, key+" expired"), slices.Index(s.told, key+"=taken")
				if expired >= taken || (expired >= 0) != slices.Contains(absent, key) {
					c.Fatalf("the %s watch has told %v", kind, s.told)
				}
			}
		}
	})
}
