package redis

import (
	"context"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// serveSnapshot runs a program that only reads on the rows of a snapshot. These never change, so it needs no round.
func (i *Interpreter) serveSnapshot(ctx context.Context, ns *topology.Namespace, p *engine.Program, req *kvv1.RedisRequest) (*kvv1.RedisResponse, error) {
	if req.GetWrites() {
		return nil, refusal("a snapshot cannot be written")
	}
	r, err := engine.Execute(ctx, p, snapshotRows{ctx, &i.cfg, ns.Name, req.GetSnapshot()}, envIn(i.env, i.cfg.Topology(), ns.Name))
	if err != nil {
		return nil, asError(err)
	}
	return &kvv1.RedisResponse{Reply: r.Reply}, nil
}

// readingWhole calls run, which runs a program on the present rows. While these are changing in a standby, a program that only reads gets
// the rows of a snapshot instead.
func readingWhole(ctx context.Context, cfg *Config, ns *topology.Namespace, p *engine.Program, env *engine.Env, writes bool, run func() (engine.Result, error)) (r engine.Result, _ error) {
	if writes || !ns.HasStandbyView() {
		return run()
	}
	err := cfg.ReadWhole(ctx, ns, func(snapshot uint64) (err error) {
		if snapshot == 0 {
			r, err = run()
		} else {
			rows := snapshotRows{ctx, cfg, ns.Name, snapshot}
			env.Keyspace = rows
			r, err = engine.Execute(ctx, p, rows, env)
		}
		return err
	})
	return r, err
}

// snapshotRows are the rows of a snapshot.
type snapshotRows struct {
	ctx       context.Context
	cfg       *Config
	namespace string
	snapshot  uint64
}

// Get implements engine.Rows.
func (r snapshotRows) Get(key []byte) (engine.Row, error) {
	found, err := r.cfg.Get(r.ctx, &kvv1.GetRequest{Namespace: r.namespace, Key: key, Raw: true, Snapshot: r.snapshot})
	version := found.GetReceipt().GetVersion()
	row := engine.Row{Version: engine.Version{Timestamp: version.GetTimestamp(), Incarnation: version.GetIncarnation()}}
	if found.GetFound() {
		row.Value, row.ExpiresAt = append([]byte{}, found.GetValue()...), int64(found.GetExpiresAtMs())
	}
	return row, err
}

// Put implements engine.Rows.
func (snapshotRows) Put([]byte, []byte, engine.Expiry, bool) error {
	return refusal("a snapshot cannot be written")
}

// Scan implements engine.Rows.
func (r snapshotRows) Scan(keys engine.Range, yield func(key, value []byte) bool) error {
	if r.cfg.Client == nil { // an Interpreter
		return refusal("commands have to name their keys")
	}
	return scanRows(r.ctx, r.cfg.Client(), keys, yield, client.Namespace(r.namespace), client.At(client.Snapshot(r.snapshot)))
}

// Holds implements engine.Rows.
func (snapshotRows) Holds([]byte) bool { return true }

// Count implements engine.Keyspace. A census has only the present keys, so those of a snapshot have to be scanned.
func (snapshotRows) Count() ([]census.SectionTally, bool, error) { return nil, false, nil }

// Sample implements engine.Keyspace.
func (snapshotRows) Sample([]partition.KeyRange) ([]byte, error) { return nil, nil }

// Clear implements engine.Keyspace.
func (snapshotRows) Clear([]partition.KeyRange) (bool, error) { return false, nil }
