package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// vault is a slow target for backups, in memory. It sometimes fails.
type vault struct {
	rng *rand.Rand
	mu  struct {
		sync.Mutex
		files map[string]vaultFile
		whole bool // it no longer fails
	}
}

// NewVault returns an empty target that does not fail.
func NewVault() backup.Target {
	v := &vault{rng: rand.New(rand.NewPCG(0, 0xbacc))}
	v.mu.files, v.mu.whole = map[string]vaultFile{}, true
	return v
}

type vaultFile struct {
	content []byte
	at      time.Time
}

var errVault = errors.New("the vault does not answer")

func (v *vault) String() string { return "the vault" }

// heal ends the failures.
func (v *vault) heal() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.whole = true
}

func (v *vault) trouble() error {
	v.mu.Lock()
	pause, fails := time.Duration(v.rng.IntN(20))*time.Millisecond, v.rng.IntN(60) == 0 && !v.mu.whole
	v.mu.Unlock()
	time.Sleep(pause)
	if fails {
		return errVault
	}
	return nil
}

func (v *vault) Put(_ context.Context, name string, content []byte) error {
	if err := v.trouble(); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.files[name] = vaultFile{slices.Clone(content), time.Now()}
	return nil
}

func (v *vault) Get(_ context.Context, name string) ([]byte, error) {
	if err := v.trouble(); err != nil {
		return nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	f, ok := v.mu.files[name]
	if !ok {
		return nil, backup.ErrNoFile
	}
	return f.content, nil
}

func (v *vault) List(_ context.Context, prefix string) (out []backup.File, _ error) {
	if err := v.trouble(); err != nil {
		return nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for name, f := range v.mu.files {
		if strings.HasPrefix(name, prefix) {
			out = append(out, backup.File{Name: name, Size: int64(len(f.content)), Modified: f.at})
		}
	}
	slices.SortFunc(out, func(a, b backup.File) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

func (v *vault) Delete(_ context.Context, name string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.mu.files, name)
	return nil
}

// backedUp is the namespace of the backups. Its N and quorums do not change.
const backedUp = "unhinted"

// keeper makes one backup after the other while there are faults.
type keeper struct {
	r       *run
	vault   *vault
	client  *client.Client
	ended   chan struct{}
	running sync.WaitGroup
	moments *moments
}

func (c RunConfig) backups() bool { return c.Has(Backups) || c.reports() }

// startBackups returns nil in runs without backups.
func (r *run) startBackups() *keeper {
	if !r.cfg.backups() {
		return nil
	}
	k := &keeper{r: r, vault: &vault{rng: rand.New(rand.NewPCG(r.cfg.Seed, 0xbacc))}, client: r.w.Client(client.WithTimeout(opTimeout)), ended: make(chan struct{})}
	k.vault.mu.files = map[string]vaultFile{}
	rng := rand.New(rand.NewPCG(r.cfg.Seed, 0xbacd))
	k.running.Go(func() {
		for {
			select {
			case <-k.ended:
				return
			case <-time.After(time.Duration(rng.IntN(15_000)) * time.Millisecond):
			}
			k.make()
		}
	})
	k.moments = k.startMoments()
	return k
}

func (k *keeper) stop() {
	if k != nil {
		if close(k.ended); k.moments != nil {
			k.moments.cancel()
		}
		k.running.Wait()
	}
}

func (k *keeper) close() {
	if k != nil {
		k.client.Close()
	}
}

func (k *keeper) cluster() *backup.Cluster {
	r := k.r
	return &backup.Cluster{
		Client: k.client, Topology: r.topologies.latest(), Rate: 1 << 30, Say: func(text string) { r.history.Note("backup: %s", text) },
		Latest: func(context.Context) (*topology.Topology, error) { return r.topologies.latest(), nil },
	}
}

// make makes a backup, and checks that it has every write that was acknowledged before.
func (k *keeper) make() bool {
	r, ctx := k.r, context.Background()
	cluster := k.cluster()
	op := &Op{Client: "keeper", Kind: OpScan, Place: Place{backedUp, ""}, Note: "a backup"}
	r.checker.Invoke(op)
	repository, err := backup.OpenFor(ctx, k.vault, nil, cluster.Topology.ClusterID)
	var m *backup.Manifest
	if err == nil {
		m, err = repository.Create(ctx, []backup.Namespace{{Name: backedUp}}, nil, cluster.Read, &backup.Progress{})
	}
	if err == nil {
		err = repository.ReadBack(ctx, m)
	}
	var records []client.Record
	if err == nil {
		records, err = k.records(repository, m)
	}
	if err != nil {
		r.checker.Return(op, func() { op.Outcome, op.Error = Failed, err.Error() })
		return false
	}
	all := func(string) bool { return true }
	if r.cfg.reports() { // the copies for reports were read, if they were in sync
		r.checker.Reported(op, records, all)
	} else {
		r.checker.Scanned(op, records, client.Strong, all)
	}
	r.count(r.report.Linear, "backup")
	return true
}

func (k *keeper) records(repository *backup.Repository, m *backup.Manifest) (out []client.Record, _ error) {
	for rec, err := range repository.Records(context.Background(), m.Namespace(backedUp), nil) {
		if err != nil {
			return nil, err
		}
		out = append(out, rec.Client())
	}
	return out, nil
}

const restored = "restored"

// last restores the last backup after all faults, and compares the records.
func (k *keeper) last() {
	if k == nil {
		return
	}
	k.vault.heal()
	if err := k.restore(context.Background()); err != nil {
		k.r.history.violate(invariant.OnlyWrittenIsRead, "the last backup cannot be restored: %v", err)
	}
	if k.moments != nil {
		if err := k.moments.last(context.Background()); err != nil {
			k.r.history.violate(invariant.Serializable, "the accounts cannot be restored: %v", err)
		}
	}
}

func (k *keeper) restore(ctx context.Context) error {
	if !k.make() {
		return errors.New("it cannot be made")
	}
	t := k.r.topologies.latest()
	repository, err := backup.Open(ctx, k.vault, nil)
	if err != nil {
		return err
	}
	m, err := repository.Backup(ctx, "")
	if err != nil {
		return err
	}
	n := uint32(min(3, t.DataNodes()))
	if _, err := k.r.control().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: restored, Settings: &adminv1.NamespaceSettings{N: &n}}); err != nil {
		return err
	}
	if err := backup.Restore(ctx, k.client, repository.Records(ctx, m.Namespace(backedUp), nil), restored, &backup.Progress{}, nil); err != nil {
		return err
	}
	want, err := k.records(repository, m)
	if err != nil {
		return err
	}
	now := time.Now()
	want = slices.DeleteFunc(want, func(r client.Record) bool {
		return !r.ExpiresAt.IsZero() && r.ExpiresAt.Before(now.Add(k.r.checker.Slack))
	})
	got := map[string]string{}
	for rec, err := range k.client.Scan(ctx, client.Range{}, client.Namespace(restored)) {
		if err != nil {
			return err
		}
		got[string(rec.Key)] = fmt.Sprint(string(rec.Value), rec.Version, rec.ExpiresAt.UnixMilli())
	}
	for _, r := range want {
		if g := got[string(r.Key)]; g != fmt.Sprint(string(r.Value), r.Version, r.ExpiresAt.UnixMilli()) {
			k.r.history.violate(invariant.OnlyWrittenIsRead, "the restored key %s is %q, want %s of version %s", r.Key, g, tail(string(r.Value)), r.Version)
			return nil
		}
	}
	k.r.history.Note("restored %d records of a backup", len(want))
	return nil
}
