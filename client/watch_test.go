package client

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestLateChangesLeaveNoKeyBehind(t *testing.T) {
	change := func(value string, at uint64, late bool) *kvv1.Change {
		return &kvv1.Change{Key: []byte("k"), Value: []byte(value), Deleted: value == "deleted", Version: &kvv1.Version{Timestamp: at}, Timestamp: at, Late: late}
	}
	late, newer, deleted := change("late", 1, true), change("newer", 9, false), change("deleted", 9, false)
	for name, test := range map[string]struct {
		sent []*kvv1.Change
		want string
	}{
		"the next stream repeats a write":    {[]*kvv1.Change{newer, late, newer}, "newer"},
		"the next stream repeats a deletion": {[]*kvv1.Change{deleted, late, deleted}, "deleted late deleted"},
		"restored after it was collected":    {[]*kvv1.Change{deleted, late}, "deleted late"},
	} {
		var told []string
		w := &watch{delivered: map[string]deliveredChange{}, yield: func(c Change, _ error) bool {
			told = append(told, string(c.Value))
			return true
		}}
		w.deliver(&kvv1.WatchResponse{Changes: test.sent})
		if got := strings.Join(told, " "); got != test.want {
			t.Errorf("%s: told %q, want %q", name, got, test.want)
		}
	}
}

func TestNoWatermarkWithinATransaction(t *testing.T) {
	write := func(key string) *kvv1.Change {
		return &kvv1.Change{Key: []byte(key), Version: &kvv1.Version{Timestamp: 5}, Timestamp: 5}
	}
	var told []string
	w := &watch{Watch: clientopt.Watch{InOrder: true}, delivered: map[string]deliveredChange{}, yield: func(c Change, _ error) bool {
		told = append(told, c.Kind.String()+string(c.Key))
		return true
	}}
	w.deliver(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("A")}})
	w.deliver(&kvv1.WatchResponse{Watermark: &kvv1.Watermark{Timestamp: 3}}) // the next stream begins
	w.deliver(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("A"), write("B")}, Watermark: &kvv1.Watermark{Timestamp: 5}})
	if got := strings.Join(told, " "); got != "storedA storedB watermark" {
		t.Errorf("told %q", got)
	}
}

func TestTheNextStreamFindsAnOlderWrite(t *testing.T) {
	write := func(key string, at uint64) *kvv1.Change {
		return &kvv1.Change{Key: []byte(key), Version: &kvv1.Version{Timestamp: at}, Timestamp: at}
	}
	for name, test := range map[string]struct {
		clientopt.Watch
		want string
	}{
		"in order":      {clientopt.Watch{InOrder: true}, "a c b(late) d e"},
		"until":         {clientopt.Watch{Until: time.UnixMilli(100)}, "a c b(late) d e"},
		"as it happens": {clientopt.Watch{}, "a c b d e"},
	} {
		var told []string
		w := &watch{Watch: test.Watch, delivered: map[string]deliveredChange{}, yield: func(c Change, _ error) bool {
			told = append(told, string(c.Key)+map[bool]string{true: "(late)"}[c.Late])
			return true
		}}
		w.deliver(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("a", 4), write("c", 6)}}) // it breaks before its watermark
		w.deliver(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("a", 4), write("b", 5), write("c", 6), write("d", 6), write("e", 7)}})
		if got := strings.Join(told, " "); got != test.want {
			t.Errorf("%s: told %q, want %q", name, got, test.want)
		}
	}
}

// shortFeed ends each stream without an error after one change and its watermark, as a proxy may.
type shortFeed struct {
	kvv1.UnimplementedFeedServiceServer
}

func (shortFeed) Watch(r *kvv1.WatchRequest, stream grpc.ServerStreamingServer[kvv1.WatchResponse]) error {
	token := append(r.GetToken(), 'x')
	at := uint64(len(token))
	return stream.Send(&kvv1.WatchResponse{
		Changes:   []*kvv1.Change{{Key: token, Version: &kvv1.Version{Timestamp: at}, Timestamp: at}},
		Watermark: &kvv1.Watermark{Token: token, Timestamp: at, TimeMs: 1000 * at},
	})
}

// clientOf returns a client whose only endpoint is a feed.
func clientOf(t *testing.T, feed kvv1.FeedServiceServer) *Client {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	kvv1.RegisterFeedServiceServer(server, feed)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	c := &Client{endpoints: []string{l.Addr().String()}, transport: rpc.Transport{Dial: rpc.NetDialer}, run: t.Context()}
	c.view.Store(&view{topology: &topology.Topology{}})
	return c
}

// keysUntil returns the keys that a watch gets from a feed, up to second 3.
func keysUntil(t *testing.T, feed kvv1.FeedServiceServer) string {
	c := clientOf(t, feed)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var keys []string
	for change, err := range c.Watch(ctx, Range{}, Until(time.Unix(3, 0))) {
		if err != nil {
			t.Fatal(err)
		}
		if change.Kind == Stored {
			keys = append(keys, string(change.Key))
		}
	}
	return strings.Join(keys, " ")
}

func TestWatchEndsOnlyAtItsTime(t *testing.T) {
	if got := keysUntil(t, shortFeed{}); got != "x xx xxx" {
		t.Errorf("the watch ends after %q", got)
	}
}

// breakingFeed breaks its first stream within the transaction of x and y. The next one has that at a later place, in two responses.
type breakingFeed struct {
	kvv1.UnimplementedFeedServiceServer
}

func (breakingFeed) Watch(r *kvv1.WatchRequest, stream grpc.ServerStreamingServer[kvv1.WatchResponse]) error {
	write := func(key string, version, at uint64) *kvv1.Change {
		return &kvv1.Change{Key: []byte(key), Version: &kvv1.Version{Timestamp: version}, Timestamp: at, Late: at > version}
	}
	if len(r.GetToken()) == 0 {
		return errors.Join(stream.Send(&kvv1.WatchResponse{Watermark: &kvv1.Watermark{Token: []byte("t")}}),
			stream.Send(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("a", 1, 1), write("x", 2, 2)}}))
	}
	return errors.Join(stream.Send(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("a", 1, 1), write("b", 3, 3), write("x", 2, 4)}}),
		stream.Send(&kvv1.WatchResponse{Changes: []*kvv1.Change{write("y", 2, 4)}, Watermark: &kvv1.Watermark{Timestamp: 4, TimeMs: 3000}}))
}

func TestABrokenStreamTearsNoTransaction(t *testing.T) {
	if got := keysUntil(t, breakingFeed{}); got != "a b x y" {
		t.Errorf("told %q", got)
	}
}

// largeFeed breaks its first stream after 20 MiB of one transaction. The next stream has a watermark without it.
type largeFeed struct {
	kvv1.UnimplementedFeedServiceServer
}

func (largeFeed) Watch(r *kvv1.WatchRequest, stream grpc.ServerStreamingServer[kvv1.WatchResponse]) error {
	if len(r.GetToken()) > 0 {
		return stream.Send(&kvv1.WatchResponse{Watermark: &kvv1.Watermark{Timestamp: 3, TimeMs: 3000}})
	}
	err := stream.Send(&kvv1.WatchResponse{Watermark: &kvv1.Watermark{Token: []byte("t")}})
	for i := range byte(20) {
		write := &kvv1.Change{Key: []byte{i}, Value: make([]byte, 1<<20), Version: &kvv1.Version{Timestamp: 2}, Timestamp: 2}
		err = errors.Join(err, stream.Send(&kvv1.WatchResponse{Changes: []*kvv1.Change{write}}))
	}
	return err
}

func TestACopyStreamsALargeTransaction(t *testing.T) {
	stored, failed := 0, false
	for change, err := range clientOf(t, largeFeed{}).Watch(t.Context(), Range{}, Until(time.Unix(3, 0)), clientopt.StreamTransactions()) {
		failed = err != nil
		if change.Kind == Stored {
			stored++
		} else if change.Kind == Watermark && stored > 0 {
			t.Error("a watermark follows a part of a transaction")
		}
	}
	if held := 20 - stored; held > maxHeldBytes>>20 || !failed {
		t.Errorf("the watch has held back %d MiB; it has failed: %t", held, failed)
	}
}
