package feed_test

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// listUntilNow returns a request for the records as they are now. Later writes have later times.
func listUntilNow() *kvv1.WatchRequest {
	time.Sleep(settle)
	defer time.Sleep(settle)
	return &kvv1.WatchRequest{FromStart: true, UntilMs: uint64(time.Now().UnixMilli())}
}

func TestAListHasTheRecordsOfItsEnd(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("changed", "0", "changed", "1", "deleted", "1", "kept", "1", "revived", "1", "revived", "")
		r := listUntilNow()
		c.put("changed", "2", "deleted", "", "new", "2", "revived", "2")
		s := c.watch(r)
		s.want(settle, "[ kept=1 changed=1 deleted=1 ]")
		if s.stop(); s.err != nil {
			t.Fatal(s.err)
		}
		c.watch(&kvv1.WatchRequest{Token: s.stop(), InOrder: true}).want(settle, "changed=2 deleted=deleted new=2 revived=2")
	})
}

func TestAListNeedsTheLogOnlyForKeysThatHaveChanged(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("old", "1")
		beforeTheLog := listUntilNow()
		time.Sleep(2 * time.Minute)
		c.put("recent", "1")
		r := listUntilNow()
		c.put("recent", "2")
		c.watch(r).want(settle, "[ old=1 recent=1 ]")
		c.watch(beforeTheLog).fails(kverror.ReasonTokenTooOld)
		c.put("old", "2")
		c.watch(r).fails(kverror.ReasonTokenTooOld)
		r.UntilNow = true
		c.watch(r).want(settle, "[ old=2 recent=2 ] old=2")
	})
}

func TestAnEarlierListNeedsValuesInTheLog(t *testing.T) {
	run(t, topology.NamespaceSettings{FeedValues: new(false)}, func(c *cluster) {
		c.put("k", "1")
		r := listUntilNow()
		c.put("k", "2")
		c.watch(r).fails(kverror.ReasonTokenTooOld)
		r.KeysOnly = true
		c.watch(r).want(settle, "[ k=? ]")
	})
}
