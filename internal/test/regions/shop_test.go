package regions

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// shop is an application with a bank, a counter, sessions and a queue in one namespace. It notes what it was told, to check a copy against that.
type shop struct {
	t       *testing.T
	in      client.CallOption
	at      atomic.Pointer[client.Client]
	stopped atomic.Bool
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		// counts has the acknowledged increments, and unsure says how many others may have taken effect.
		counts []count
		unsure int64
		jobs   []int
		// open has the sessions that were stored, oldest first, and closed those that were deleted.
		open, closed [][]byte
		// longest is the time of the slowest request, and failures has the errors.
		longest  time.Duration
		failures []error
	}
}

type count struct {
	value   int64
	version client.Version
}

const shopAccounts = 6

func account(i int) []byte { return fmt.Appendf(nil, "account%d{%d}", i, i/2) }

// openShop starts the application. It has no queue unless the namespace has collections.
func openShop(c *cluster, namespace string, seed uint64) *shop {
	s := &shop{t: c.t, in: client.Namespace(namespace)}
	s.at.Store(c.client)
	rng := rand.New(rand.NewPCG(seed, 1))
	s.every(func(ctx context.Context, c *client.Client) error {
		pair := rng.Perm(shopAccounts)
		_, err := c.Commit(ctx, []client.Operation{{Key: account(pair[0]), Increment: true, By: -1}, {Key: account(pair[1]), Increment: true, By: 1}}, s.in)
		return err
	})
	s.every(s.audit)
	s.every(s.increment)
	s.every(s.rotateSessions)
	if c.topology().Namespace(namespace).HasHeads() {
		s.every(s.enqueue)
		s.every(func(ctx context.Context, c *client.Client) error {
			_, err := s.queue(ctx, c, "LMOVE {q}waiting {q}done LEFT RIGHT")
			return err
		})
	}
	return s
}

func (s *shop) every(do func(ctx context.Context, c *client.Client) error) {
	s.running.Go(func() {
		for !s.stopped.Load() {
			began := time.Now()
			err := do(context.Background(), s.at.Load())
			s.mu.Lock()
			if s.mu.longest = max(s.mu.longest, time.Since(began)); err != nil {
				s.mu.failures = append(s.mu.failures, err)
			}
			s.mu.Unlock()
			time.Sleep(90 * time.Millisecond)
		}
	})
}

func (s *shop) close() {
	s.stopped.Store(true)
	s.running.Wait()
}

func (s *shop) audit(ctx context.Context, c *client.Client) error {
	var keys [][]byte
	for i := range shopAccounts {
		keys = append(keys, account(i))
	}
	values, err := c.GetAll(ctx, keys, s.in)
	sum := 0
	for _, v := range values {
		n, _ := strconv.Atoi(string(v.Value))
		sum += n
	}
	if err == nil && sum != 0 {
		s.t.Errorf("the accounts have %d together", sum)
	}
	return err
}

func (s *shop) increment(ctx context.Context, c *client.Client) error {
	n, err := c.Increment(ctx, []byte("counter"), 1, s.in)
	s.mu.Lock()
	defer s.mu.Unlock()
	if errors.Is(err, client.ErrOutcomeUnknown) {
		s.mu.unsure++
	} else if err == nil {
		s.mu.counts = append(s.mu.counts, count{n.Value, n.Receipt.Version})
	}
	return err
}

// rotateSessions stores a key, and deletes one that is some seconds old. No later write mends what a copy has missed of them.
func (s *shop) rotateSessions(ctx context.Context, c *client.Client) error {
	key := fmt.Append(nil, "session", time.Now().UnixMicro())
	if _, err := c.Put(ctx, key, []byte("1"), s.in); err != nil {
		return err
	}
	s.mu.Lock()
	if s.mu.open = append(s.mu.open, key); len(s.mu.open) <= 30 {
		s.mu.Unlock()
		return nil
	}
	key, s.mu.open = s.mu.open[0], s.mu.open[1:]
	s.mu.Unlock()
	_, err := c.Delete(ctx, key, s.in)
	if s.mu.Lock(); err == nil {
		s.mu.closed = append(s.mu.closed, key)
	}
	s.mu.Unlock()
	return err
}

// enqueue adds a job that is large enough for the queue to have pages.
func (s *shop) enqueue(ctx context.Context, c *client.Client) error {
	i := int(time.Now().UnixMicro()) // also unlike those of an earlier shop
	_, err := s.queue(ctx, c, fmt.Sprintf("RPUSH {q}waiting job%d-%s", i, strings.Repeat("x", 100)))
	if s.mu.Lock(); err == nil {
		s.mu.jobs = append(s.mu.jobs, i)
	}
	s.mu.Unlock()
	return err
}

func (s *shop) queue(ctx context.Context, c *client.Client, lines ...string) (string, error) {
	call := client.RedisCall{Key: []byte("{q}"), Writes: true}
	for _, line := range lines {
		call.Commands = append(call.Commands, strings.Fields(line))
	}
	reply, err := c.Redis(ctx, call, s.in)
	if strings.Contains(string(reply), "\r\n-") {
		s.t.Errorf("%.40s: %s", lines, reply)
	}
	return string(reply), err
}

// check checks, after close, that a cluster has all that was acknowledged, and nothing twice.
func (s *shop) check(c *cluster) {
	s.t.Helper()
	s.at.Store(c.client)
	if err := errors.Join(s.audit(s.t.Context(), c.client), s.increment(s.t.Context(), c.client)); err != nil {
		s.t.Fatal(err)
	}
	counts := s.mu.counts
	for i, now := range counts[1:] {
		if now.value <= counts[i].value || now.version.Compare(counts[i].version) <= 0 {
			s.t.Errorf("the counter has gone from %v to %v", counts[i], now)
		}
	}
	if last, sure := counts[len(counts)-1].value, int64(len(counts)); sure < 20 || last > sure+s.mu.unsure {
		s.t.Errorf("the counter is %d after %d increments, and %d that are unsure", last, sure, s.mu.unsure)
	}
	records := c.records(s.in)
	for i, key := range slices.Concat(s.mu.open, s.mu.closed) {
		if _, has := records[string(key)]; has != (i < len(s.mu.open)) {
			s.t.Errorf("%s exists: %t", key, has)
		}
	}
	if len(s.mu.jobs) > 0 {
		stored := s.storedJobs(c)
		if lost := slices.DeleteFunc(slices.Clone(s.mu.jobs), func(job int) bool { return slices.Contains(stored, job) }); len(lost) > 0 {
			s.t.Errorf("the jobs %v are lost", lost)
		}
	}
}

// storedJobs returns those of both lists, and checks that none is there twice.
func (s *shop) storedJobs(c *cluster) (jobs []int) {
	s.t.Helper()
	reply, err := s.queue(s.t.Context(), c.client, "LRANGE {q}done 0 -1", "LRANGE {q}waiting 0 -1")
	if err != nil {
		s.t.Fatal(err)
	}
	for _, rest := range strings.Split(reply, "job")[1:] {
		job, _ := strconv.Atoi(rest[:strings.IndexByte(rest, '-')])
		if jobs = append(jobs, job); slices.Index(jobs, job) != len(jobs)-1 {
			s.t.Errorf("job %d is there twice", job)
		}
	}
	return jobs
}

// checkMoment checks, after close, that a promoted standby has the increments up to the moment that it names, and no others. Its next version
// has to be above all that were issued before a time.
func (s *shop) checkMoment(c *cluster, moment hlc.Timestamp, issued client.Version) {
	s.t.Helper()
	s.at.Store(c.client)
	v, err := c.client.Get(s.t.Context(), []byte("counter"), s.in)
	if err = errors.Join(err, s.audit(s.t.Context(), c.client)); err != nil {
		s.t.Fatal(err)
	}
	if at := hlc.Timestamp(v.Receipt.Version.Timestamp); at > moment {
		s.t.Errorf("the counter is from %s after the moment", at.Time().Sub(moment.Time()))
	}
	for _, n := range s.mu.counts {
		if hlc.Timestamp(n.version.Timestamp) <= moment && n.version.Compare(v.Receipt.Version) > 0 {
			s.t.Fatalf("the counter is %s, and was %d before the moment", v.Value, n.value)
		}
	}
	if len(s.mu.jobs) > 0 {
		s.storedJobs(c)
	}
	if next, err := c.client.Increment(s.t.Context(), []byte("counter"), 1, s.in); err != nil || next.Receipt.Version.Compare(issued) <= 0 {
		s.t.Errorf("the next version is %s, and the old primary has issued %s: %v", next.Receipt.Version, issued, err)
	}
}

// lastVersion returns the latest version of the counter so far.
func (s *shop) lastVersion() client.Version {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.counts[len(s.mu.counts)-1].version
}
