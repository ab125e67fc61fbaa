package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// sickDisk makes all syncs of a node or an orchestrator slow, or lets them hang, among the other faults.
func (f *faults) sickDisk(rng *rand.Rand) {
	name := oneOf(rng, f.r.orchestrators()...)
	if rng.IntN(3) > 0 {
		name = f.claim(rng)
	} else if !f.claimAll(name) {
		return
	}
	if name == "" {
		return
	}
	defer f.release(name)
	delay := sickDelay(rng)
	f.note("sick disk", "%s, with syncs of %s", name, delay)
	f.r.w.SlowDisk(name, delay)
	pause(rng, 15)
	crashes := rng.IntN(3) == 0
	if crashes {
		f.note("power cut", "%s, while its disk is sick", name)
		f.end(name, PowerCut)
	}
	f.r.w.SlowDisk(name, 0)
	if crashes {
		f.start(name)
	}
}

func sickDelay(rng *rand.Rand) time.Duration {
	return oneOf(rng, 200*time.Millisecond, 700*time.Millisecond, 2*time.Second, Hung)
}

// sickness is the track that checks progress (SlownessIsContained). Under other faults any request may fail, so it runs after them.
const sickness = "sickness"

func (f *faults) sickness(rng *rand.Rand) {
	all := slices.Concat(f.r.nodeNames(), f.r.orchestrators())
	if !f.claimAll(all...) {
		return // an operator is at work
	}
	defer f.release(all...)
	if f.r.report.Orchestrators > 1 && rng.IntN(3) == 0 {
		f.slowLeader(rng)
		return
	}
	const namespace = "sickness"
	create := &adminv1.CreateNamespaceRequest{Name: namespace, Settings: OnePartition()}
	if _, err := within(5*time.Second, f.r.control().CreateNamespace, create); err != nil {
		return // a recovery has not ended
	}
	defer within(5*time.Second, f.r.control().DropNamespace, &adminv1.DropNamespaceRequest{Name: namespace})
	time.Sleep(slownessForgotten)
	c := f.r.w.Client()
	defer c.Close()
	usual := Probe(c, namespace, time.Second)
	replicas := f.settledReplicas(namespace)
	if replicas == nil || usual.Failed > 0 {
		return
	}
	if rng.IntN(2) == 0 {
		f.slowProposer(rng, c, namespace, replicas[0], usual)
	} else {
		f.slowCluster(rng, c, namespace)
	}
}

// slownessForgotten is how long nodes may still count as slow after earlier faults.
const slownessForgotten = 15 * time.Second

// OnePartition returns the settings of a namespace as Redis clients use it: all writes have one proposer, and there is a feed.
func OnePartition() *adminv1.NamespaceSettings {
	return &adminv1.NamespaceSettings{Conditional: new(true), Partition: new("none"), FeedMs: new(uint64(60_000))}
}

// Proposers returns the names of the replicas of a namespace with one partition, in the order in which they propose.
func Proposers(t *topology.Topology, namespace string) []string {
	slots := t.Proposers(t.Namespace(namespace), partition.HeadKey(nil))
	return topology.Convert(slots, func(s quorum.Slot) string { return t.NodeName(s.Read) })
}

// settledReplicas returns the proposers of a namespace, or nil if a quorum may need any one of them.
func (f *faults) settledReplicas(namespace string) []string {
	s, err := clusterStatus(context.Background(), f.r.control())
	if err != nil {
		return nil
	}
	t, err := topology.FromProto(s.GetTopology())
	if err != nil || t.Namespace(namespace) == nil || t.Namespace(namespace).N < 3 {
		return nil
	}
	if slices.ContainsFunc(t.Ring, func(v topology.Vnode) bool { return v.Moving() >= 0 }) {
		return nil
	}
	replicas := Proposers(t, namespace)
	for _, name := range replicas {
		if t.Resolve(name) == nil || !f.servesIn(name, t.Resolve(name).Incarnation, t.Epoch) {
			return nil
		}
	}
	return replicas
}

// slowProposer makes the disk or the network of one node slow. After 2 s, clients must have most of their usual rate.
func (f *faults) slowProposer(rng *rand.Rand, c *client.Client, namespace, name string, usual Probed) {
	if rng.IntN(3) == 0 {
		late := time.Duration(50+rng.IntN(100)) * time.Millisecond
		f.note("slow network of a proposer", "%s by %s", name, late)
		f.setSlow(f.r.w.Host(name), late)
		defer f.setSlow(f.r.w.Host(name), 0)
		Probe(c, namespace, time.Second) // the news of it is late, too
	} else {
		delay := sickDelay(rng)
		f.note("sick disk of a proposer", "%s, with syncs of %s", name, delay)
		f.r.w.SlowDisk(name, delay)
		defer f.r.w.SlowDisk(name, 0)
	}
	Probe(c, namespace, 2*time.Second)
	if now := Probe(c, namespace, 4*time.Second); now.Failed > 0 || now.PerSecond < usual.PerSecond/3 {
		f.r.history.violate(invariant.SlownessIsContained, "while %s is slow, clients have %s; before, they had %s", name, now, usual)
	}
}

// slowCluster makes the disks of all nodes slow. Clients must still be served.
func (f *faults) slowCluster(rng *rand.Rand, c *client.Client, namespace string) {
	delay := oneOf(rng, 150*time.Millisecond, 400*time.Millisecond, time.Second)
	f.note("slow disks of all nodes", "syncs of %s", delay)
	for _, name := range f.r.nodeNames() {
		f.r.w.SlowDisk(name, delay)
		defer f.r.w.SlowDisk(name, 0)
	}
	// Some seeds let a round take only two changes. A deadline lasts for two slow rounds, so further writers would wait in vain.
	writers := min(metamorphic.Limit("caspaxos.roundBytes", probeWriters, 2), metamorphic.Limit("coordinator.maxBatched", probeWriters, 2))
	probeWith(writers, c, namespace, 8*delay)
	if now := probeWith(writers, c, namespace, 10*time.Second); now.Done <= now.Failed {
		f.r.history.violate(invariant.SlownessIsContained, "while all syncs take %s, clients have %s", delay, now)
	}
}

// slowLeader makes the disk of the leading orchestrator slow. Another one must lead within 5 s.
func (f *faults) slowLeader(rng *rand.Rand) {
	time.Sleep(slownessForgotten)
	names := f.r.orchestrators()
	i := slices.IndexFunc(names, f.r.leads)
	if i < 0 {
		return
	}
	sick, delay := names[i], sickDelay(rng)
	f.note("sick disk of the leader", "%s, with syncs of %s", sick, delay)
	f.r.w.SlowDisk(sick, delay)
	defer f.r.w.SlowDisk(sick, 0)
	time.Sleep(5 * time.Second)
	if !slices.ContainsFunc(slices.Delete(names, i, i+1), f.r.leads) {
		f.r.history.violate(invariant.SlownessIsContained, "5 s after the syncs of %s began to take %s, no other orchestrator leads", sick, delay)
	}
}

// Probed is what the writers of Probe have seen.
type Probed struct {
	Done, Failed int64
	PerSecond    float64
	LastErr      error
}

func (p Probed) String() string {
	return fmt.Sprintf("%.1f writes a second, and %d of %d fail (%v)", p.PerSecond, p.Failed, p.Done+p.Failed, p.LastErr)
}

const probeWriters = 8

// Probe has several writers put keys of their own for some time, each with a pause between its writes.
func Probe(c *client.Client, namespace string, d time.Duration) Probed {
	return probeWith(probeWriters, c, namespace, d)
}

func probeWith(writerCount int, c *client.Client, namespace string, d time.Duration) Probed {
	var done, failed atomic.Int64
	var lastErr atomic.Pointer[error]
	lastErr.Store(new(error))
	var writers sync.WaitGroup
	began := time.Now()
	for i := range writerCount {
		writers.Go(func() {
			for time.Since(began) < d {
				if _, err := c.Put(context.Background(), fmt.Append(nil, "probe", i), []byte("v"), client.Namespace(namespace)); err != nil {
					failed.Add(1)
					lastErr.Store(&err)
				} else {
					done.Add(1)
				}
				time.Sleep(time.Duration(20+i) * time.Millisecond)
			}
		})
	}
	writers.Wait()
	return Probed{done.Load(), failed.Load(), float64(done.Load()) / time.Since(began).Seconds(), *lastErr.Load()}
}
