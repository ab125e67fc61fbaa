package chaos

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// longestStint bounds how long the consumer watches at a time, and how long it is away.
	longestStint = 15 * time.Second
	// watchPatience is how long copies may take to equal the store at the end.
	watchPatience = time.Minute
)

// watchers follow the feeds of the ordinary and the conditional namespace over all faults.
type watchers struct {
	world    *world
	client   *client.Client
	mirrors  []mirrored
	consumer consumer
	// interruptions counts how often a watch lost its node or found none.
	interruptions atomic.Int64
	// counters has the sums of metrics over all processes that the nodes have had.
	counters map[string]float64
}

type mirrored struct {
	*client.Mirror
	namespace string
	keys      client.Range
}

// newWatchers turns the feeds on, and starts the mirrors.
func newWatchers(ctx context.Context, w *world) (_ *watchers, err error) {
	ctx, cancel := context.WithTimeout(ctx, formPatience)
	defer cancel()
	for _, name := range []string{topology.DefaultNamespace, accounts} {
		settings := &adminv1.NamespaceSettings{FeedMs: new(uint64(time.Hour.Milliseconds()))}
		if _, err := w.nodes[0].control.UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: settings}); err != nil {
			return nil, fmt.Errorf("turn the feed of %s on: %w", name, err)
		}
	}
	all := &watchers{world: w, consumer: consumer{records: map[string]client.Change{}}, counters: map[string]float64{}}
	if all.client, err = w.client(ctx); err != nil {
		return nil, err
	}
	for _, m := range []mirrored{
		{namespace: topology.DefaultNamespace},
		{namespace: topology.DefaultNamespace, keys: client.Range{Start: keyName(keyCount / 2), KeysOnly: true}},
		{namespace: accounts},
		{namespace: accounts, keys: client.Range{Prefix: []byte("bank/")}},
	} {
		if m.Mirror, err = all.client.Mirror(ctx, m.keys, client.Namespace(m.namespace), all.counted()); err != nil {
			all.close()
			return nil, fmt.Errorf("mirror %s: %w", m.namespace, err)
		}
		all.mirrors = append(all.mirrors, m)
	}
	return all, nil
}

func (w *watchers) counted() client.CallOption {
	return client.Interrupted(func(error) { w.interruptions.Add(1) })
}

func (w *watchers) close() {
	for _, m := range w.mirrors {
		m.Close()
	}
	w.client.Close()
}

// run lets the consumer come and go, and reads the metrics of the nodes, until ctx ends.
func (w *watchers) run(ctx context.Context, seed uint64) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { w.count(ctx) })
	rng := rand.New(rand.NewPCG(seed, 5000))
	stint := func() time.Duration { return time.Duration(rng.Int64N(int64(longestStint))) }
	for ctx.Err() == nil {
		opts := []client.CallOption{w.counted()}
		if rng.IntN(2) == 0 {
			opts = append(opts, client.InOrder())
		}
		watching, cancel := context.WithTimeout(ctx, stint())
		if err := w.consumer.watch(watching, w.client, opts...); watching.Err() == nil {
			w.world.log.wrong("the watch of the consumer has ended: %v", err)
		}
		cancel()
		select {
		case <-ctx.Done():
		case <-time.After(stint()):
		}
	}
}

// count adds up counters of the feed each second. They begin at 0 in each process, so a killed one takes its last second with it.
func (w *watchers) count(ctx context.Context) {
	type series struct {
		pid  int
		name string
	}
	last, web := map[series]float64{}, &http.Client{Transport: &http.Transport{}, Timeout: 500 * time.Millisecond}
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		for _, m := range w.world.nodes {
			m.mu.Lock()
			pid := m.mu.cmd.Process.Pid
			m.mu.Unlock()
			resp, err := web.Get("http://" + m.ip + ":7401/metrics")
			if err != nil {
				continue // it is down, or cut off
			}
			for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
				name, text, _ := strings.Cut(lines.Text(), " ")
				name, ofFeed := strings.CutPrefix(name, "kvasir_feed_")
				if value, err := strconv.ParseFloat(text, 64); err == nil && ofFeed && strings.Contains(name, "_total") {
					w.counters[name] += max(0, value-last[series{pid, name}])
					last[series{pid, name}] = value
				}
			}
			resp.Body.Close()
		}
	}
}

// check compares all copies with the store. REQUIRES: all writes have ended, and the replicas are equal.
func (w *watchers) check(ctx context.Context) {
	log, end := w.world.log, time.Now()
	catchingUp, cancel := context.WithTimeout(ctx, watchPatience)
	defer cancel()
	if err := w.consumer.watch(catchingUp, w.client, client.Until(end)); err != nil {
		log.wrong("the consumer does not catch up: %v", err)
	} else if why := w.differs(ctx, topology.DefaultNamespace, client.Range{}, w.consumer.present()); why != "" {
		log.wrong("the consumer differs from the store: %s", why)
	}
	for i, m := range w.mirrors {
		why := until(ctx, watchPatience, func(ctx context.Context) string { // values expire meanwhile
			if m.Watermark().Before(end) {
				return fmt.Sprintf("its watermark is %s before the end, and its error is %v", end.Sub(m.Watermark()), m.Err())
			}
			return w.differs(ctx, m.namespace, m.keys, slices.Collect(m.All()))
		})
		if why != "" {
			log.wrong("mirror %d, of %s, differs from the store: %s", i, m.namespace, why)
		}
	}
	c := &w.consumer
	log.say("watches: %d mirrors and a consumer were compared with the store; it watched %d times, and got %d changes and %d lists; %d interruptions",
		len(w.mirrors), c.stints, c.changes, c.lists, w.interruptions.Load())
	var counters []string
	for _, name := range slices.Sorted(maps.Keys(w.counters)) {
		counters = append(counters, fmt.Sprintf("%s %.0f", name, w.counters[name]))
	}
	log.say("feeds: %s", strings.Join(counters, ", "))
}

// differs returns how a copy differs from the store, or "".
func (w *watchers) differs(ctx context.Context, namespace string, keys client.Range, copied []client.Record) string {
	have := map[string]client.Record{}
	for _, r := range copied {
		have[string(r.Key)] = r
	}
	var wrong []string
	for want, err := range w.client.Scan(ctx, keys, client.Namespace(namespace)) {
		if err != nil {
			return "cannot scan: " + err.Error()
		}
		if got := have[string(want.Key)]; got.Version != want.Version || !bytes.Equal(got.Value, want.Value) || !got.ExpiresAt.Equal(want.ExpiresAt) {
			wrong = append(wrong, fmt.Sprintf("%s has version %s and %d bytes, want %s and %d", want.Key, got.Version, len(got.Value), want.Version, len(want.Value)))
		}
		delete(have, string(want.Key))
	}
	for key, got := range have {
		wrong = append(wrong, fmt.Sprintf("%s has version %s, and is not in the store", key, got.Version))
	}
	if len(wrong) == 0 {
		return ""
	}
	return fmt.Sprintf("%d keys, such as: %s", len(wrong), strings.Join(wrong[:min(len(wrong), 5)], "; "))
}

// consumer keeps a copy of the default namespace. When it stops, it loses what it has not saved with a token, as after a crash.
type consumer struct {
	// records has the last change of each key, also deletions, as of token.
	records                map[string]client.Change
	token                  []byte
	stints, changes, lists int
}

// watch continues from the token until ctx ends, or the watch.
func (c *consumer) watch(ctx context.Context, from *client.Client, opts ...client.CallOption) error {
	c.stints++
	records, listing := maps.Clone(c.records), false
	for change, err := range from.Watch(ctx, client.Range{}, append(opts, client.From(c.token), client.FromStart())...) {
		if err != nil {
			return err
		}
		switch change.Kind {
		case client.Listing:
			records, listing = map[string]client.Change{}, true
		case client.Listed:
			c.lists, listing = c.lists+1, false
		case client.Watermark:
			if listing {
				return errors.New("a watermark came in the middle of a list")
			}
			c.records, c.token = maps.Clone(records), change.Token
		default:
			if c.changes++; records[string(change.Key)].Version.Compare(change.Version) <= 0 {
				records[string(change.Key)] = change
			}
		}
	}
	return nil
}

func (c *consumer) present() (all []client.Record) {
	for _, r := range c.records {
		if r.Kind == client.Stored && (r.ExpiresAt.IsZero() || r.ExpiresAt.After(time.Now())) {
			all = append(all, client.Record{Key: r.Key, Value: r.Value, Version: r.Version, ExpiresAt: r.ExpiresAt})
		}
	}
	return all
}
