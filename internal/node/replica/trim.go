package replica

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// minRetention is how long rows stay however little space there is, so that watches that keep up need no snapshot.
const minRetention = 20 * time.Second

// slowDiskSlack is the least time between two trims of a log on a slow disk. Each trim is followed by a flush, and all commits wait for the
// syncs that begin its new write-ahead log.
const slowDiskSlack = 5 * time.Minute

// LogKeeper begins, trims and drops the logs of changes of a replica. No reader keeps it from that.
type LogKeeper struct {
	replica *Replica
	bytes   atomic.Uint64
	oldest  atomic.Int64
	// measured has each log as it was last measured, and passes counts the calls of Keep. Only Keep uses them.
	measured map[uint32]logMeasure
	passes   uint32
}

// NewLogKeeper returns a keeper. Run does the work.
func NewLogKeeper(r *Replica) *LogKeeper { return &LogKeeper{replica: r} }

// Use returns about how much space the logs take, and how old the oldest row is.
func (k *LogKeeper) Use() (bytes uint64, oldest time.Duration) {
	return k.bytes.Load(), time.Duration(k.oldest.Load())
}

// Run works about once a second until ctx ends.
func (k *LogKeeper) Run(ctx context.Context) {
	for failed := false; ; {
		err := k.Keep()
		if err != nil && !failed {
			k.replica.cfg.Logger.Error("cannot trim the logs of changes", "err", err)
		}
		failed = err != nil
		select {
		case <-ctx.Done():
			return
		case <-time.After(pace.Interval(time.Second, len(k.replica.cfg.Fence.Topology().Namespaces))):
		}
	}
}

// Keep does what is due.
func (k *LogKeeper) Keep() (err error) {
	cfg := &k.replica.cfg
	pinned := cfg.Fence.pin() // so a log that is turned on again does not begin before it has been dropped
	defer pinned.release()
	t, now := pinned.topology, hlc.At(cfg.Clock.Now())
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; ns.Feed.On() && cfg.Applied() >= ns.Feed.Since {
			_, failed := k.replica.Log(ns)
			err = errors.Join(err, failed)
		}
	}
	logs := cfg.Store.Logs.All()
	room := k.trimForSpaceUpTo(t, logs, k.measure(logs), now)
	bytes, oldest := uint64(0), now
	for id, log := range logs {
		log.ReleaseIdle()
		ns := t.NamespaceByID(id)
		if ns == nil || !ns.Feed.On() {
			// After a crash the topology may be older than the log.
			newer := log.Since() > t.Epoch || log.Since() == 0 && !slices.ContainsFunc(t.Namespaces, func(ns topology.Namespace) bool { return ns.ID >= id })
			if cfg.Applied() >= t.Epoch && cfg.Fence.Topology() == t && !newer {
				err = errors.Join(err, log.Drop())
			}
			continue
		}
		// Each trim leaves a range tombstone in the store that reads have to pass, so a long log is trimmed seldom.
		upTo, slack := changelog.Before(now, ns.Feed.Keep), ns.Feed.Keep/50
		if cfg.Store.Disk.SyncsSlowly() {
			slack = max(slack, slowDiskSlack)
		}
		m := k.measured[id]
		if m.oldest != 0 && (m.oldest < changelog.Before(upTo, slack) || m.oldest < room) {
			err = errors.Join(err, log.Trim(max(upTo, room)))
			m = measureLog(log)
			k.measured[id] = m
		}
		bytes, oldest = bytes+m.bytes, min(oldest, cmp.Or(m.oldest, now))
	}
	k.bytes.Store(bytes)
	k.oldest.Store(int64(now.Time().Sub(oldest.Time())))
	return err
}

// logMeasure is what the keeper knows of a log. Finding it out costs a seek, which may have to load a large value.
type logMeasure struct {
	log    *storage.Log
	oldest hlc.Timestamp
	bytes  uint64
}

func measureLog(log *storage.Log) logMeasure { return logMeasure{log, log.Oldest(), log.SizeBytes(0)} }

const (
	// A log is measured in each pass for activeFor after it got a row, and otherwise in one of idlePasses.
	activeFor  = 30 * time.Second
	idlePasses = 60
)

// measure brings k.measured up to date, and returns the size of all logs.
func (k *LogKeeper) measure(logs map[uint32]*storage.Log) (bytes uint64) {
	if k.measured == nil {
		k.measured = map[uint32]logMeasure{}
	}
	maps.DeleteFunc(k.measured, func(id uint32, m logMeasure) bool { return logs[id] != m.log })
	k.passes++
	activeSince := time.Now().Add(-activeFor)
	for id, log := range logs {
		m, known := k.measured[id]
		active := log.AddedAt().After(activeSince)
		switch {
		case !known || (id+k.passes)%idlePasses == 0 || (active && m.oldest == 0):
			m = measureLog(log)
			k.measured[id] = m
		case active:
			m.bytes = log.SizeBytes(0)
			k.measured[id] = m
		}
		bytes += m.bytes
	}
	return bytes
}

// trimForSpaceUpTo returns the time up to which rows have to go for lack of space, or 0.
func (k *LogKeeper) trimForSpaceUpTo(t *topology.Topology, logs map[uint32]*storage.Log, bytes uint64, now hlc.Timestamp) hlc.Timestamp {
	disk, latest := &k.replica.cfg.Store.Disk, changelog.Before(now, minRetention)
	if len(logs) == 0 || disk.Short() {
		return latest
	}
	limit := uint64(t.Settings.MaxFeedBytes)
	if limit == 0 {
		_, total, err := disk.Usage()
		if limit = total / 10; err != nil || total == 0 {
			return 0
		}
	}
	size := func(after hlc.Timestamp) (sum uint64) {
		for _, log := range logs {
			sum += log.SizeBytes(after)
		}
		return sum
	}
	if bytes <= limit {
		return 0
	}
	ago := func(seconds int) hlc.Timestamp { return changelog.Before(latest, time.Duration(seconds)*time.Second) }
	fits := sort.Search(int(topology.MaxFeed.Seconds()), func(seconds int) bool { return size(ago(seconds+1)) > limit-limit/20 })
	return ago(fits)
}
