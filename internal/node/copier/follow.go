package copier

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A step ends between two transactions once it has stepRecords or stepBytes. It ends within one at twice as much.
const stepBytes = 512 << 10

// A simulated step takes over 20 ms. With fewer than 8 records, the copier would be slower than the lowest rate of a throttle.
var stepRecords = metamorphic.Limit("copier.stepRecords", 1000, 8)

// step is some changes of the source that are applied together, with the last one of each key.
type step struct {
	records []*copied
	index   map[string]int
	bytes   int
	// last is the timestamp of its last change. watermark, unless it is nil, follows the changes, and has arrived then.
	last uint64
	// cleared is the version of the last range tombstones up to the watermark.
	cleared   hlc.Timestamp
	watermark *client.Change
	arrived   time.Time
}

func (s *step) add(r *copied) {
	if s.index == nil {
		s.index = map[string]int{}
	}
	switch i, has := s.index[string(r.Key)]; {
	case !has:
		s.index[string(r.Key)], s.records = len(s.records), append(s.records, r)
	case versionOf(s.records[i]).Compare(versionOf(r)) <= 0:
		s.records[i], s.bytes = r, s.bytes-sizeOf(s.records[i])
	default: // the change of an expiry may be later, and yet have lost
		return
	}
	s.bytes += sizeOf(r)
}

func (s *step) endsBefore(timestamp uint64) bool {
	times := 1
	if timestamp == s.last {
		times = 2
	}
	return len(s.records) >= times*stepRecords || s.bytes >= times*stepBytes
}

// assertSize checks the bounds of a step. withWaiting may have joined one that is nearly full with one that has ended within a transaction.
func (s *step) assertSize() {
	largest := 0
	for _, r := range s.records {
		largest = max(largest, sizeOf(r))
	}
	assert.That(len(s.records) <= 3*stepRecords, "a step has a bounded number of records", len(s.records))
	assert.That(s.bytes-largest <= 3*stepBytes, "a step has a bounded number of bytes", s.bytes)
}

// withWaiting returns the step and some of those that wait behind it, joined where they are small. A step takes several round trips however
// small it is. If the replicas are far away, a copier that applied one for each watermark would never catch up.
func (s *step) withWaiting(waiting <-chan *step) []*step {
	for s.watermark != nil && len(s.records) < stepRecords && s.bytes < stepBytes && len(waiting) > 0 {
		next := <-waiting
		if next.watermark == nil { // it must not take the place of a watermark
			return []*step{s, next}
		}
		for _, r := range next.records {
			s.add(r)
		}
		s.last, s.watermark, s.arrived, s.cleared = max(s.last, next.last), next.watermark, next.arrived, next.cleared
	}
	return []*step{s}
}

// watch sends the changes after a checkpoint, in steps.
func (c *copier) watch(ctx context.Context, from *topologyv1.Checkpoint, steps chan<- *step) error {
	s, clearings := &step{}, partition.Clearings{Last: hlc.Timestamp(from.GetCleared())}
	send := func() {
		select {
		case <-ctx.Done():
		case steps <- s:
		}
		s = &step{}
	}
	for change, err := range c.changes(ctx, client.From(from.GetToken())) {
		switch {
		case err != nil:
			return err
		case change.Kind == client.Watermark:
			s.watermark, s.arrived, s.cleared = &change, time.Now(), clearings.Last
			send()
		case change.WithoutValue:
			return fmt.Errorf("%w: the feed has changes without their values", client.ErrTokenTooOld)
		case c.source.HasHeads() && partition.IsTombstonesKey(change.Key):
			if clearings.Note(change.Value, hlc.Timestamp(change.Version.Timestamp), hlc.Max) && !mutant.On("copier-ignores-clearing") {
				if len(s.records) > 0 {
					send()
				}
				s.last = change.Timestamp
				s.add(copiedOf(change.Key, change.Value, false, change.Version, change.ExpiresAt))
				send()
			}
		case clearings.Deletes(change.Key, hlc.Timestamp(change.Version.Timestamp), 0): // the feed has repeated it
		default:
			if s.endsBefore(change.Timestamp) {
				send()
			}
			s.last = change.Timestamp
			s.add(copiedOf(change.Key, change.Value, change.Kind == client.Deleted, change.Version, change.ExpiresAt))
		}
	}
	return ctx.Err()
}

// maxRemembered bounds the keys whose changes the client library keeps from coming twice. That does no harm here.
const maxRemembered = 1 << 14

func (c *copier) changes(ctx context.Context, from client.CallOption) func(func(client.Change, error) bool) {
	options := []client.CallOption{
		from, client.Namespace(c.source.Name), client.InOrder(), client.NoList(), clientopt.Raw(),
		clientopt.MaxDelivered(maxRemembered), clientopt.StreamTransactions(), client.Interrupted(func(err error) { c.stall(err.Error()) }),
	}
	if c.takesClearings() {
		options = append(options, clientopt.RangeTombstones())
	}
	return c.from.Watch(ctx, client.Range{}, options...)
}

// present returns a watermark that the source's logs have just closed. A scan that begins afterwards has all that precedes it.
func (c *copier) present(ctx context.Context) (client.Change, error) {
	for change, err := range c.changes(ctx, client.From(nil)) {
		if err != nil || change.Kind == client.Watermark && change.Timestamp != 0 {
			return change, err
		}
	}
	return client.Change{}, ctx.Err()
}

// readAhead notes that the target may have records that are later than the watermark. It is no moment before the feed has caught up.
func (c *copier) readAhead(ctx context.Context) error {
	now, err := c.present(ctx)
	if err == nil {
		c.advance(func(at *topologyv1.Checkpoint) {
			at.Horizon = max(at.Horizon, now.Now+uint64(hlc.At(clockMargin.Milliseconds())))
		})
	}
	return err
}

// follow applies the changes of the source, and scans it while there are none (rule 7).
func (c *copier) follow(ctx context.Context) error {
	first, err := c.present(ctx)
	if err != nil {
		return err
	}
	if c.aheadMs = c.aheadBy(&first, time.Now()); len(c.at.GetToken()) == 0 {
		c.advance(func(at *topologyv1.Checkpoint) {
			at.Token, at.Watermark = first.Token, first.Timestamp
			// The feed may repeat an earlier flush for one shard, which would delete what the scan has copied of the others. The scan waits
			// for the locks of that flush. In one partition it has none, and may still be decided after the scan.
			if c.source.IsSharded() {
				at.Cleared = first.Timestamp
			}
		})
		if !mutant.On("copy-before-checkpoint") { // the next term copies (rule 14)
			c.reached(0)
			<-ctx.Done()
			return ctx.Err()
		}
	}
	if c.log == nil && c.route != nil && c.at.GetHorizon() != 0 { // an earlier copier may have applied a part of what follows the checkpoint
		if err := c.readAhead(ctx); err != nil {
			return err
		}
	}
	c.began = first.Now + uint64(hlc.At(clockMargin.Milliseconds()))
	group, ctx := errgroup.WithContext(ctx)
	steps, from := make(chan *step, 3), c.at
	group.Go(func() error { return c.watch(ctx, from, steps) })
	group.Go(func() (err error) {
		for whole := false; err == nil; {
			if stop := c.stopAt.Load(); stop != 0 && (whole && c.moment() >= stop || mutant.On("copier-stops-early")) {
				c.report(func(p *adminv1.RunCopierResponse) { p.Stopped = true })
				return nil
			}
			var scan <-chan time.Time
			if c.scanning() && len(steps) == 0 {
				scan = time.After(time.Until(c.nextPage))
			} else if c.scanning() { // changes come first, but some may always be waiting
				scan = time.After(time.Until(c.nextPage.Add(maxPageDelay)))
			}
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case <-c.stopping:
			case <-c.view.restDue():
				err = c.view.rest(ctx)
			case <-scan:
				err = c.scanPage(ctx)
			case first := <-steps:
				for _, s := range first.withWaiting(steps) {
					c.Pacer.NoteClient(time.Now(), len(s.records)) // the clients of a standby are at its source, which the scan reads
					whole = s.watermark != nil
					if err = c.take(ctx, s); err != nil {
						break
					}
				}
			}
		}
		return err
	})
	return group.Wait()
}

// aheadBy returns by how much the source's clock is ahead at least. A watermark that has waited behind changes shows less.
func (c *copier) aheadBy(w *client.Change, arrived time.Time) int64 {
	return hlc.Timestamp(w.Now).Millis() - c.Clock.Now() + time.Since(arrived).Milliseconds()
}

// take applies a step, or adds it to the redo log.
func (c *copier) take(ctx context.Context, s *step) (err error) {
	if assert.On {
		s.assertSize()
	}
	if len(s.records) > 0 {
		if err := c.awaitSpace(ctx); err != nil {
			return err
		}
	}
	logs := c.log != nil && !mutant.On("standby-without-log")
	if logs {
		err = c.log.add(ctx, s.records)
	} else {
		s.records = slices.DeleteFunc(s.records, c.leftToScan)
		err = c.spread(ctx, s)
	}
	if err != nil {
		return err
	}
	w := s.watermark
	if w == nil {
		if c.route == nil { // watermarks are rare in a backlog, and the governor of a conversion has to see its speed soon
			c.reached(c.ageOf(s.last))
		}
		return nil
	}
	hasBatch := logs && !c.log.isEmpty()
	if hasBatch {
		if err := c.view.beginBatch(ctx); err != nil {
			return err
		}
	}
	before := c.at.GetWatermark()
	c.advance(func(at *topologyv1.Checkpoint) {
		at.Token, at.Watermark, at.Cleared = w.Token, max(at.Watermark, w.Timestamp), uint64(s.cleared)
	})
	if c.log != nil {
		c.aheadMs = max(c.aheadMs, c.aheadBy(w, s.arrived))
		if err := c.log.commit(ctx, before, c.aheadMs); err != nil {
			return err
		}
	}
	c.stall(w.Stalled)
	if c.route == nil { // the watermark may have waited in the stream for long
		c.reached(c.ageOf(w.Timestamp))
	} else {
		c.reached(max(hlc.Timestamp(w.Now).Time().Sub(hlc.Timestamp(w.Timestamp).Time()), 1) + time.Since(s.arrived))
	}
	if !hasBatch {
		return nil
	}
	if err := c.log.replay(ctx); err != nil {
		return err
	}
	c.view.endBatch()
	return nil
}

// ageOf returns the age of a timestamp of this cluster, which is never 0.
func (c *copier) ageOf(timestamp uint64) time.Duration {
	return time.Duration(max(c.Clock.Now()-hlc.Timestamp(timestamp).Millis(), 1)) * time.Millisecond
}

func (c *copier) scanning() bool { return c.at.GetHorizon() == 0 }

// leftToScan reports whether a change need not be applied, since the scan will find it or a later one (rule 17).
func (c *copier) leftToScan(r *copied) bool {
	t := c.Topology()
	if !c.scanning() || !t.FilledByJoins(c.target) || r.ExpiresAtMs != 0 || r.Deleted && !mutant.On("deletions-left-to-scan") {
		return false
	}
	return coordinator.IsUnscanned(t, c.source, r.Key, c.at.GetScanToken()) || mutant.On("scanned-keys-left-to-scan")
}

// scanPage copies the next page of the source's records.
func (c *copier) scanPage(ctx context.Context) error {
	if err := c.awaitSpace(ctx); err != nil {
		return err
	}
	options := []client.CallOption{client.Namespace(c.source.Name), clientopt.Raw(), clientopt.ByVnodes(), clientopt.NodePages()}
	if !c.source.Conditional {
		options = append(options, client.R(strconv.Itoa(c.source.Cover().Any())), client.Repair(client.RepairBlocking))
	}
	var page []client.Record
	var next []byte
	began := time.Now()
	err := c.insist(ctx, func(ctx context.Context) (err error) {
		page, next, err = c.from.ScanPage(ctx, client.Range{}, c.at.GetScanToken(), options...)
		return err
	})
	records := topology.Convert(page, copiedOfRecord)
	size := bytesOf(records)
	// A scan that copied and paced new records, too, would never reach the end of keys that are appended faster than that (rule 23).
	old := slices.DeleteFunc(slices.Clone(records), c.followsBeginning)
	if !c.Topology().FilledByJoins(c.target) {
		records = old
	}
	if err == nil {
		err = c.apply(ctx, records, true)
	}
	if err == nil && len(next) == 0 {
		err = c.readAhead(ctx)
	}
	if err != nil {
		return err
	}
	c.advance(func(at *topologyv1.Checkpoint) {
		at.ScanToken, at.Records, at.Bytes = next, at.Records+uint64(len(page)), at.Bytes+uint64(size)
	})
	c.reached(0)
	c.schedulePage(began, bytesOf(records), 2*len(old) < len(page))
	return nil
}

func bytesOf(records []*copied) (size int) {
	for _, r := range records {
		size += len(r.Key) + len(r.Value)
	}
	return size
}

// followsBeginning reports whether a record was written after this term has begun, so that the feed has it.
func (c *copier) followsBeginning(r *copied) bool {
	return r.Timestamp > c.began && !mutant.On("scan-chases-its-end")
}
