package sim

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// snapshotReader reads the conditional namespace as scans, reports and backups do. Each such read is a transaction in the history of the
// present group, which has to be strictly serializable.
type snapshotReader struct {
	*linear
	client *client.Client
	rng    *rand.Rand
}

// snapshotTimeout leaves time for a few attempts.
const snapshotTimeout = 10 * time.Second

func (l *linear) readSnapshots(rng *rand.Rand) {
	s := snapshotReader{l, l.r.w.Client(client.WithTimeout(opTimeout), client.WithNamespace(linearSpace)), rng}
	defer s.client.Close()
	ways := []func(ctx context.Context, group string, ended func()) (how string, _ state, _ error){s.scan, s.share, s.share, s.backUp}
	if l.r.cfg.reports() {
		ways = append(ways, s.report, s.report)
	}
	for !l.stop.Load() {
		for range rng.IntN(4) {
			time.Sleep(groupBeat)
		}
		// The requests of a beat are then in all their phases.
		time.Sleep(time.Until(time.Now().Truncate(groupBeat).Add(groupBeat)) + time.Duration(rng.ExpFloat64()*float64(10*time.Millisecond)))
		ctx, cancel := context.WithTimeout(context.Background(), snapshotTimeout)
		group, op := l.r.cfg.groupAt(time.Now()), porcupine.Operation{Call: l.events.Add(1)}
		how, found, err := oneOf(rng, ways...)(ctx, group, func() { op.Return = l.events.Add(1) })
		cancel()
		if err != nil {
			l.count(how + " of a snapshot failed")
			l.r.history.Note("%s: %s of a snapshot: %v", linearSpace, how, err)
			continue
		}
		l.count(how + " of a snapshot")
		s.judge(how, group, op, found)
	}
}

// judge checks the accounts of a state, and adds what it has of a group to the history of that.
func (s snapshotReader) judge(how, group string, op porcupine.Operation, found state) {
	s.r.timeline.touch(Snapshots)
	sum := 0
	for _, account := range accounts() {
		balance, _ := strconv.Atoi(found[string(account)]) // no value is 0, and anything else changes the sum
		sum += balance
	}
	if sum != 0 {
		s.r.history.violate(invariant.Serializable, "in a %s of a snapshot, the accounts have %d together", how, sum)
	}
	var gets groupRequest
	answer := groupAnswer{verdict: "done"}
	for i := range groupKeys {
		gets[i].verb = "get"
		answer.keys[i].value, answer.keys[i].found = found[groupKey(group, i)]
	}
	op.Input, op.Output = gets, answer
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.groups[group] = append(s.mu.groups[group], op)
	s.r.history.Note("%s %s [%d-%d]: %s of a snapshot -> %v", linearSpace, group, op.Call, op.Return, how, answer)
}

func collect(records iter.Seq2[client.Record, error], ended func()) (state, error) {
	found := state{}
	for rec, err := range records {
		if err != nil {
			return nil, err
		}
		if len(found) == 0 {
			ended() // its state is fixed before the first record
		}
		found[string(rec.Key)] = string(rec.Value)
	}
	if len(found) == 0 {
		ended()
	}
	return found, nil
}

func (s snapshotReader) scan(ctx context.Context, _ string, ended func()) (string, state, error) {
	found, err := collect(s.client.Scan(ctx, client.Range{}), ended)
	return "scan", found, err
}

func (s snapshotReader) report(ctx context.Context, _ string, ended func()) (string, state, error) {
	found, err := collect(s.client.ReportRows(ctx, client.Report{}, client.RowOptions{}), ended)
	return "report", found, err
}

// share takes a snapshot, and reads it in all ways while it gets older. All reads must agree.
func (s snapshotReader) share(ctx context.Context, group string, ended func()) (string, state, error) {
	const how = "shared read"
	taken, err := s.client.Snapshot(ctx, 0)
	if ended(); err != nil {
		return how, nil, err
	}
	keys := accounts()
	for i := range groupKeys {
		keys = append(keys, []byte(groupKey(group, i)))
	}
	values, err := s.client.GetAll(ctx, keys, client.At(taken))
	if err != nil {
		return how, nil, err
	}
	found := state{}
	for i, v := range values {
		if v.Value != nil {
			found[string(keys[i])] = string(v.Value)
		}
	}
	pause(s.rng, 2)
	scanned, err := collect(s.client.Scan(ctx, client.Range{}, client.At(taken)), func() {})
	if err != nil {
		return how, found, nil
	}
	if s.r.cfg.reports() {
		if reported, err := collect(s.client.ReportRows(ctx, client.Report{}, client.RowOptions{}, client.At(taken)), func() {}); err == nil {
			s.compare(taken, "a report", reported, scanned)
		}
	}
	named := topology.Convert(keys, func(key []byte) string { return string(key) })
	maps.DeleteFunc(scanned, func(key, _ string) bool { return !slices.Contains(named, key) })
	s.compare(taken, "gets", found, scanned)
	return how, found, nil
}

func (s snapshotReader) compare(taken client.Snapshot, how string, found, scanned state) {
	for _, key := range slices.Concat(slices.Sorted(maps.Keys(found)), slices.Sorted(maps.Keys(scanned))) {
		if found[key] != scanned[key] {
			s.r.history.violate(invariant.Serializable, "in the snapshot %s, %s and a scan find %s and %s for %s", taken, how, short(found[key]), short(scanned[key]), key)
			return
		}
	}
}

// backUp makes a backup. That of a namespace with a feed is a state by versions, which its own checks judge.
func (s snapshotReader) backUp(ctx context.Context, group string, ended func()) (string, state, error) {
	if s.r.cfg.feeds() {
		return s.scan(ctx, group, ended)
	}
	latest := func(context.Context) (*topology.Topology, error) { return s.r.topologies.latest(), nil }
	cluster := &backup.Cluster{Client: s.client, Topology: s.r.topologies.latest(), Latest: latest, Rate: 1 << 30, Say: func(string) {}}
	if cluster.Topology.Namespace(linearSpace) == nil {
		return "backup", nil, fmt.Errorf("no process has shown the namespace yet")
	}
	found := state{}
	for rec, err := range cluster.Read(ctx, linearSpace) {
		if err != nil {
			return "backup", nil, err
		}
		found[string(rec.Key)] = string(rec.Value)
	}
	ended()
	return "backup", found, nil
}
