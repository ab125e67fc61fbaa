package importexport

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"golang.org/x/sync/semaphore"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Limits of an import. The rows that were read and are not stored yet have at most importBytes; a single larger
// row counts as that many.
const (
	importBytes = 64 << 20
	batchBytes  = 1 << 20
	// batchRows lets several rows of a batch share the write to their vnode. In a conditional namespace each row has rounds of its
	// own, so that a large batch would only take longer.
	batchRows            = 2000
	conditionalBatchRows = 500
	// fillTime is how long a batch waits for more rows. Nodes know an import by its large batches: the rows of small ones would
	// take the place of records that are in use in their caches.
	fillTime = 200 * time.Millisecond
	// rowOverhead is about how much memory a row needs in addition to its bytes.
	rowOverhead = 128
)

// importer stores rows. One goroutine reads them. Each key belongs to one of several lanes, and a lane stores its
// rows in the order of the file, one batch after the other. So rows with the same key are stored in order,
// although several batches are in flight. The rows of a large file go through a rowSorter instead.
type importer struct {
	client    *client.Client
	namespace string
	options   []client.CallOption
	timeout   time.Duration
	maxValue  int
	maxBatch  int
	maxRows   int
	progress  *terminal.Progress
	refusals  refusals
	flags     *importFlags
	// fromRedis is set for a running one. namesKeys is set if the user cannot look lines up.
	fromRedis, namesKeys bool
	// inexactExpiries is set once a node of the previous release has refused a point in time. It gets a time to live instead.
	inexactExpiries atomic.Bool

	// order is nil if the namespace is not known.
	order *topology.LoadOrder

	lanes              []*lane
	room               *semaphore.Weighted
	seed               maphash.Seed
	stored, duplicates atomic.Int64
	// expired counts the rows that had already expired when they were read.
	expired atomic.Int64
	// storedOfFile is how many bytes of the file are stored, about.
	storedOfFile atomic.Int64
	// keys has the hashes of the stored keys, to count duplicates, or nil if there can be none.
	keys struct {
		sync.Mutex
		hashes map[uint64]struct{}
	}
	// last is the last row that was read.
	last rows.Row
}

// item is a row between the reader and the client.
type item struct {
	rows.Row
	hash uint64
	cost int64
}

// run stores all rows, until the first error that is not the fault of a single row.
func (im *importer) run(ctx context.Context, in *rowsInput) error {
	im.room = semaphore.NewWeighted(importBytes)
	im.seed = maphash.MakeSeed()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	im.keys.hashes, im.lanes = map[uint64]struct{}{}, make([]*lane, im.order.Batches())
	var storing sync.WaitGroup
	for i := range im.lanes {
		l := &lane{im: im, in: make(chan item, im.maxRows), offsets: map[uint64]int{}, unfinished: map[uint64]rows.Row{}}
		im.lanes[i] = l
		storing.Go(func() {
			if err := l.run(ctx); err != nil {
				fail(err)
			}
		})
	}
	// Reading a terminal or a pipe cannot be interrupted: if ctx ends, the goroutine that reads it is left behind, and
	// ends with the process.
	read := make(chan error, 1)
	go func() {
		err := im.read(ctx, in)
		for _, l := range im.lanes {
			close(l.in)
		}
		read <- err
	}()
	var err error
	select {
	case err = <-read:
	case <-ctx.Done():
		if in.size > 0 { // reading a file ends soon, and it is closed after this
			<-read
		}
	}
	if err != nil {
		fail(err)
	}
	storing.Wait()
	return context.Cause(ctx)
}

// read passes rows to their lanes until the end of the input.
func (im *importer) read(ctx context.Context, in *rowsInput) error {
	var sorter *rowSorter
	if in.size >= sortLimits.fileBytes && im.order != nil {
		sorter = newRowSorter(im, in, im.order)
		defer sorter.close()
	}
	for ctx.Err() == nil {
		row, err := in.Next()
		if err != nil && sorter != nil { // what precedes damage is stored, as from a pipe
			if err := sorter.store(ctx, true); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		im.last = row
		im.progress.Rows.Add(1)
		if sorter == nil {
			im.storedOfFile.Store(in.read.Load())
		}
		im.showProgress(in)
		it, err := im.itemOf(row)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			im.refuse(row, err)
			continue
		}
		if hasExpired(row) {
			im.expired.Add(1)
			continue
		}
		if sorter != nil && row.Type == "" {
			if err := sorter.add(ctx, it); err != nil {
				return err
			}
			continue
		}
		if sorter != nil { // the rows of a collection depend on each other, and on the earlier rows of their key
			if err := sorter.store(ctx, false); err != nil {
				return err
			}
			sorter = nil
		}
		if im.room.Acquire(ctx, it.cost) != nil {
			return nil
		}
		select {
		case im.laneOf(it).in <- it:
		case <-ctx.Done():
			return nil
		}
	}
	return nil // the cause is in ctx
}

// laneOf keeps the keys of a vnode in one lane. A batch then makes few large writes instead of hundreds of small ones. The rows of a
// partition use all lanes, since it may be the only one.
func (im *importer) laneOf(it item) *lane {
	if vnode, ok := im.order.Vnode(it.Key); ok {
		return im.lanes[int(vnode)%len(im.lanes)]
	}
	return im.lanes[it.hash%uint64(len(im.lanes))]
}

// showProgress counts storing a byte twice as much as reading it.
func (im *importer) showProgress(in *rowsInput) {
	im.progress.Bytes.Store((in.read.Load() + 2*im.storedOfFile.Load()) / 3)
}

// itemOf checks a row, and returns an error if it cannot be stored.
func (im *importer) itemOf(row rows.Row) (item, error) {
	switch {
	case row.Err != nil:
		return item{}, row.Err
	case len(row.Key) > topology.MaxKeyBytes:
		return item{}, fmt.Errorf("the key has %d bytes: the limit is %d", len(row.Key), topology.MaxKeyBytes)
	case len(row.Value) > im.maxValue && row.Type == "":
		return item{}, fmt.Errorf("the value has %d bytes: the limit is %d", len(row.Value), im.maxValue)
	case !row.Plain && !im.flags.labelsAsText && partition.MayBeLabel(row.Value):
		return item{}, fmt.Errorf("key %.100q has the label of a collection, %s, instead of its members: "+
			"copy collections with kvctl export --format jsonl, or use --labels-as-text if this is a string", row.Key, row.Value)
	}
	return item{row, maphash.Bytes(im.seed, row.Key), costOf(row)}, nil
}

func costOf(row rows.Row) int64 {
	return min(int64(len(row.Key)+len(row.Value)+rowOverhead), importBytes)
}

func (im *importer) refuse(row rows.Row, why error) {
	if row.Type != "" || im.namesKeys && row.Err == nil {
		why = fmt.Errorf("key %.100q: %w", row.Key, why)
	}
	im.refusals.add(im.progress, row.Line, why)
}

// total returns a remark if the last row seems to be the sum of the others, as in many spreadsheets.
func (im *importer) total() string {
	switch strings.ToLower(string(im.last.Key)) {
	case "total", "totals", "grand total", "sum":
		return fmt.Sprintf("line %d, the last one, is stored under the key %q: delete it if it is the sum of the others",
			im.last.Line, im.last.Key)
	}
	return ""
}

// lane stores the rows of some of the keys, in order.
type lane struct {
	im *importer
	in chan item
	// next is a row that did not fit into the last batch.
	next *item
	// offsets has the number of members so far, by the hashes of the keys of collections. unfinished has their last rows, if more must follow.
	offsets    map[uint64]int
	unfinished map[uint64]rows.Row
}

// run stores the rows of the lane until there are no more.
func (l *lane) run(ctx context.Context) error {
	for {
		batch, cost := l.collect(ctx)
		if len(batch) == 0 {
			return nil
		}
		var err error
		if batch[0].Type != "" {
			err = l.storeMembers(ctx, batch[0])
		} else {
			err = l.im.store(ctx, batch)
		}
		l.im.room.Release(cost)
		if err != nil {
			return err
		}
	}
}

// collect waits for a row, and adds the rows that follow within fillTime and fit into the batch. Of rows with the same
// key it keeps only the last one. A row of a collection is a batch by itself.
func (l *lane) collect(ctx context.Context) (batch []item, cost int64) {
	places := map[string]int{}
	size := 0
	var late <-chan time.Time
	for len(batch) < l.im.maxRows && size < l.im.maxBatch {
		it, ok := l.take(ctx, late)
		if !ok {
			break
		}
		if late == nil {
			late = time.After(fillTime)
		}
		bytes := len(it.Key) + len(it.Value)
		if len(batch) > 0 && (size+bytes > l.im.maxBatch || it.Type != "") {
			l.next = &it
			break
		}
		if it.Type != "" {
			return []item{it}, it.cost
		}
		size += bytes
		cost += it.cost
		if i, twice := places[string(it.Key)]; twice {
			size -= len(batch[i].Key) + len(batch[i].Value)
			batch[i] = it
			l.im.duplicates.Add(1)
			continue
		}
		places[string(it.Key)] = len(batch)
		batch = append(batch, it)
	}
	return batch, cost
}

// take returns the next row, unless it is late.
func (l *lane) take(ctx context.Context, late <-chan time.Time) (it item, ok bool) {
	if l.next != nil {
		it, l.next = *l.next, nil
		return it, true
	}
	select {
	case it, ok = <-l.in:
		return it, ok && ctx.Err() == nil
	case <-late:
	case <-ctx.Done():
	}
	return item{}, false
}

// store writes a batch. Rows that the cluster refuses are reported and left out, one by one.
func (im *importer) store(ctx context.Context, batch []item) error {
	for len(batch) > 0 {
		results, err := im.persist(ctx, batch)
		if err == nil {
			return im.note(batch, results)
		}
		culprit, ok := culpritOf(err, len(batch))
		if !ok {
			return err
		}
		im.refuse(batch[culprit].Row, err)
		batch = append(batch[:culprit], batch[culprit+1:]...)
	}
	return nil
}

// persist sends a batch until its outcome is known.
func (im *importer) persist(ctx context.Context, batch []item) ([]client.Result, error) {
	attempts := &client.Attempts{}
	pauses := &backoff.ExponentialBackOff{InitialInterval: time.Second, Multiplier: 2, MaxInterval: time.Minute}
	return backoff.Retry(ctx, func() ([]client.Result, error) {
		results, err := im.send(ctx, batch, attempts)
		if errors.Is(err, client.ErrTimeout) || errors.Is(err, client.ErrOutcomeUnknown) {
			return results, err
		}
		return results, backoff.Permanent(err)
	}, backoff.WithBackOff(pauses), backoff.WithMaxTries(5))
}

// probe writes a row without counting it, and returns an error that is not the fault of the row.
func (im *importer) probe(ctx context.Context, it item) error {
	results, err := im.persist(ctx, []item{it})
	if err == nil {
		err = results[0].Err
	}
	if errors.Is(err, client.ErrInvalidArgument) {
		return nil
	}
	return err
}

// send makes one attempt to write a batch. It fails if the outcome of any row is unknown, as while a node waits for its compactions.
func (im *importer) send(ctx context.Context, batch []item, attempts *client.Attempts) ([]client.Result, error) {
	ops, inexact := make([]client.Operation, len(batch)), im.inexactExpiries.Load()
	for i, it := range batch {
		ops[i] = client.Operation{Key: it.Key, Value: it.Value}
		switch {
		case it.Never:
			ops[i].TTL = client.Never
		case !it.ExpiresAt.IsZero() && inexact:
			ops[i].TTL = min(max(time.Millisecond, time.Until(it.ExpiresAt)), record.MaxTTL)
		default:
			ops[i].ExpiresAt = it.ExpiresAt
		}
	}
	attempt, cancel := context.WithTimeout(ctx, im.timeout)
	defer cancel()
	results, err := im.client.Batch(attempt, ops, append(slices.Clip(im.options), client.OneBatch(attempts))...)
	if !inexact && errors.Is(err, client.ErrInvalidArgument) && strings.Contains(err.Error(), "no expires_at_ms") {
		im.inexactExpiries.Store(true)
		*attempts = client.Attempts{}
		return im.send(ctx, batch, attempts)
	}
	for i, r := range results {
		if errors.Is(r.Err, client.ErrTimeout) || errors.Is(r.Err, client.ErrOutcomeUnknown) {
			return nil, fmt.Errorf("line %d: %w", batch[i].Line, r.Err)
		}
	}
	return results, err
}

// culpritOf returns the operation for which a batch was refused, if it was a single one.
func culpritOf(err error, operations int) (int, bool) {
	var e *client.Error
	if !errors.As(err, &e) || !errors.Is(err, client.ErrInvalidArgument) {
		return 0, false
	}
	if i, perr := strconv.Atoi(e.Details["operation"]); perr == nil && i >= 0 && i < operations {
		return i, true
	}
	return 0, operations == 1 && e.Details["field"] == "operations"
}

// note counts the results of a batch.
func (im *importer) note(batch []item, results []client.Result) error {
	for i, r := range results {
		switch {
		case errors.Is(r.Err, client.ErrInvalidArgument):
			im.refuse(batch[i].Row, r.Err)
			continue
		case r.Err != nil:
			return fmt.Errorf("line %d: %w", batch[i].Line, r.Err)
		}
		if im.isNew(batch[i].hash) {
			im.stored.Add(1)
		} else {
			im.duplicates.Add(1)
		}
	}
	return nil
}

// isNew notes the hash of a stored key, and reports whether it came for the first time.
func (im *importer) isNew(hash uint64) bool {
	im.keys.Lock()
	defer im.keys.Unlock()
	_, twice := im.keys.hashes[hash]
	if im.keys.hashes != nil {
		im.keys.hashes[hash] = struct{}{}
	}
	return !twice
}
