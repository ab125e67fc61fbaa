package sim

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// moments makes backups of the conditional namespace, and archives its changes, while there are faults. The accounts must have the right sum
// in each backup, and at each moment that can be restored.
type moments struct {
	*keeper
	vault  *vault
	cancel context.CancelFunc
}

// startMoments returns nil in runs without feeds.
func (k *keeper) startMoments() *moments {
	if !k.r.cfg.feeds() {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &moments{keeper: k, vault: &vault{rng: k.r.w.stream("vault of moments")}, cancel: cancel}
	m.vault.mu.files = map[string]vaultFile{}
	repeat := func(name string, do func(*rand.Rand) error) {
		rng := k.r.w.stream(name)
		k.running.Go(func() {
			for ctx.Err() == nil {
				k.r.history.Note("%s: %v", name, do(rng))
				select {
				case <-ctx.Done():
				case <-time.After(time.Duration(rng.IntN(30_000)) * time.Millisecond):
				}
			}
		})
	}
	repeat("backup of one moment", func(*rand.Rand) error { return m.backUp(ctx) })
	for i := range 2 { // they take over from each other, and sometimes both write
		repeat(fmt.Sprint("archiver", i), func(rng *rand.Rand) error {
			ctx, cancel := context.WithTimeout(ctx, time.Duration(rng.IntN(30_000))*time.Millisecond)
			defer cancel()
			return m.archive(ctx)
		})
	}
	return m
}

func (m *moments) open(ctx context.Context) (*backup.Repository, *backup.Cluster, []backup.Namespace, error) {
	cluster := m.cluster()
	namespaces, err := cluster.Chosen([]string{linearSpace})
	if err != nil || len(namespaces) == 0 {
		return nil, nil, nil, errors.Join(err, topology.ErrNamespaceNotFound(linearSpace))
	}
	repository, err := backup.OpenFor(ctx, m.vault, nil, cluster.Topology.ClusterID)
	return repository, cluster, namespaces, err
}

func (m *moments) backUp(ctx context.Context) error {
	repository, cluster, namespaces, err := m.open(ctx)
	if err == nil {
		_, err = repository.Create(ctx, namespaces, nil, slowly(cluster.Read), &backup.Progress{})
	}
	return err
}

// slowly reads some accounts seconds after the others, as the scan of a large namespace does.
func slowly(read backup.Source) backup.Source {
	middle := string(accounts()[bankAccounts/2])
	return func(ctx context.Context, namespace string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for _, first := range []bool{true, false} {
				for rec, err := range read(ctx, namespace) {
					if (err != nil || string(rec.Key) < middle == first) && !yield(rec, err) {
						return
					}
				}
				if first {
					time.Sleep(3 * time.Second)
				}
			}
		}
	}
}

func (m *moments) archive(ctx context.Context) error {
	repository, _, namespaces, err := m.open(ctx)
	if err != nil {
		return err
	}
	all, err := repository.Moments(ctx, nil)
	if err != nil {
		return err
	}
	_, newest := all.Of(linearSpace, namespaces[0].Feed.ID(), 0)
	return repository.Archive(ctx, &namespaces[0], newest, 5*time.Second, func(backup.Stretch) {})
}

const restoredMoment = "restored-moment"

// last checks all backups, and a moment of each second, in which money moves. It restores the latest one into the cluster.
func (m *moments) last(ctx context.Context) error {
	m.vault.heal()
	if err := m.backUp(ctx); err != nil {
		return fmt.Errorf("no backup can be made: %w", err)
	}
	repository, err := backup.Open(ctx, m.vault, nil)
	if err != nil {
		return err
	}
	all, err := repository.Backups(ctx)
	if err != nil {
		return err
	}
	prefix := []byte("account")
	for _, b := range all {
		if err := m.audit("in a backup", b.Namespace(linearSpace).Moment.At(), repository.Records(ctx, b.Namespace(linearSpace), prefix)); err != nil {
			return err
		}
	}
	windows, err := repository.Windows(ctx, all)
	if err != nil || len(windows) == 0 {
		return err
	}
	rng := m.r.w.stream("moments")
	var point *backup.Point
	for _, w := range windows {
		for at := w.From; !at.After(w.Until); at = at.Truncate(time.Second).Add(time.Second + time.Duration(rng.IntN(20))*time.Millisecond) {
			if point, err = repository.PointAt(ctx, all, linearSpace, at); err != nil {
				return err
			}
			if err := m.audit("at a moment", at, repository.RecordsAt(ctx, point, prefix)); err != nil {
				return err
			}
		}
	}
	settings := &adminv1.NamespaceSettings{N: new(uint32(min(3, m.r.topologies.latest().DataNodes()))), Conditional: new(true)}
	if _, err := m.r.control().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: restoredMoment, Settings: settings}); err != nil {
		return err
	}
	if err := backup.Restore(ctx, m.client, repository.RecordsAt(ctx, point, prefix), restoredMoment, &backup.Progress{}, nil); err != nil {
		return err
	}
	return m.audit("after a restore", point.At, func(yield func(backup.Record, error) bool) {
		for rec, err := range m.client.Scan(ctx, client.Range{}, client.Namespace(restoredMoment)) {
			if !yield(backup.Record{Key: rec.Key, Value: rec.Value}, err) {
				return
			}
		}
	})
}

func (m *moments) audit(where string, at time.Time, records iter.Seq2[backup.Record, error]) error {
	amounts, sum := map[string]int64{}, int64(0)
	for rec, err := range records {
		if err != nil {
			return err
		}
		n := amount(client.Value{Value: rec.Value})
		amounts[string(rec.Key)], sum = n, sum+n
	}
	if m.r.count(m.r.report.Linear, "sum of accounts "+where); sum != 0 {
		m.r.history.violate(invariant.Serializable, "%s, of %s, the accounts have %v, whose sum is not 0", where, at.UTC().Format("15:04:05.000"), amounts)
	}
	return nil
}
