package sim

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

type copyOf struct{ namespace, vnode uint32 }

// disk has all records of one node, encoded as in package storage.
type disk map[copyOf]map[string][]byte

func readDisk(fs vfs.FS, t *topology.Topology) (disk, error) {
	s, err := storage.Open(storage.Config{FS: fs, Dir: "data", MasterKeys: keysOf(fs), CacheBytes: 1 << 20, MemTableBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler), Fatal: func(error) {}})
	if err != nil {
		return nil, err
	}
	d, lacking, err := records(s, t)
	if err == nil && len(lacking) > 0 {
		err = fmt.Errorf("bit rot in %d vnodes", len(lacking))
	}
	return d, cmp.Or(err, s.Close())
}

// records reads all records of the namespaces of a topology. It also returns the places that cannot be read in full
// because of bit rot.
func records(s *storage.Store, t *topology.Topology) (disk, map[copyOf]bool, error) {
	d, lacking := disk{}, map[copyOf]bool{}
	for v := range t.Ring {
		for _, ns := range t.Namespaces {
			at := copyOf{ns.ID, uint32(v)}
			d[at] = map[string][]byte{}
			err := s.Scan(ns.ID, []uint32{at.vnode}, nil, nil, func(_ uint32, key, rec []byte) bool {
				d[at][string(key)] = bytes.Clone(rec)
				return true
			})
			switch {
			case errors.Is(err, storage.ErrCorrupt), err == nil && s.Quarantines.Covers(storage.Place{Namespace: at.namespace, Vnode: at.vnode}):
				lacking[at] = true
			case err != nil:
				return nil, nil, err
			}
		}
	}
	return d, lacking, nil
}

// replicasEqual checks the disks of all nodes after everything has settled: the replicas are equal (ReplicasConverge),
// every record was written by a client (OnlyWrittenIsRead), and each is on its replicas only (OnlyOwnersServe).
func (c *Checker) replicasEqual(t *topology.Topology, disks map[uint64]disk, now time.Time) {
	for v := range t.Ring {
		for _, ns := range t.Namespaces {
			at := copyOf{ns.ID, uint32(v)}
			var nodes []uint64
			for _, s := range t.Slots(at.vnode, ns.N) {
				for _, n := range s.Write {
					if n != 0 && disks[n] != nil {
						nodes = append(nodes, n)
					}
				}
			}
			for _, c := range t.Copies(at.vnode, ns.ID) {
				if disks[c.Node] != nil {
					nodes = append(nodes, c.Node)
				}
			}
			for n, d := range disks {
				if len(d[at]) > 0 && !slices.Contains(nodes, n) {
					c.h.violate(invariant.OnlyOwnersServe, "%s still holds %d records of vnode %d of namespace %s, which it has handed over", t.NodeName(n), len(d[at]), v, ns.Name)
				}
			}
			if !isJudgedOnDisk(ns.Name) {
				continue
			}
			keys := map[string]bool{}
			for _, n := range nodes {
				for k := range disks[n][at] {
					keys[k] = true
				}
			}
			for _, key := range slices.Sorted(maps.Keys(keys)) {
				c.copiesEqual(t, Place{ns.Name, key}, at, nodes, disks, now)
			}
		}
	}
}

// isJudgedOnDisk is false for the namespaces of tenants, with their copies, and for the progress of links, which is written all the time.
func isJudgedOnDisk(namespace string) bool {
	first, _, _ := strings.Cut(namespace, "-")
	return !isTenant(first) && namespace != topology.LinksNamespace
}

func (c *Checker) copiesEqual(t *topology.Topology, p Place, at copyOf, nodes []uint64, disks map[uint64]disk, now time.Time) {
	var first []byte
	var firstAt uint64
	for _, n := range nodes {
		if raw := disks[n][at][p.Key]; raw != nil && (first == nil || bytes.Compare(raw, first) > 0) {
			first, firstAt = raw, n
		}
	}
	rec, err := record.Decode(first)
	if err != nil {
		c.h.violate(invariant.NoRegression, "%s holds %s as %x: %v", t.NodeName(firstAt), p, first, err)
		return
	}
	if p.Namespace != linearSpace && p.Namespace != restored && p.Namespace != restoredMoment { // whose values the checker does not know
		c.onDisk(t.NodeName(firstAt), p, rec)
	}
	f := floor{version: versionOf(rec), tombstone: rec.Kind == record.Tombstone, expires: rec.ExpiresAt}
	for _, n := range nodes {
		raw := disks[n][at][p.Key]
		if bytes.Equal(raw, first) || raw == nil && c.collectable(f, now) {
			continue
		}
		c.h.violate(invariant.ReplicasConverge, "%s has %s of %s, %s has %s", t.NodeName(firstAt), describeRecord(first), p, t.NodeName(n), describeRecord(raw))
	}
}

func (c *Checker) onDisk(node string, p Place, rec record.Record) {
	if rec.Kind != record.Value {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.mu.byValue[string(rec.Payload)]
	switch {
	case w == nil || w.Place != p:
		c.h.violate(invariant.OnlyWrittenIsRead, "%s holds %s of %s: nobody wrote that there", node, short(string(rec.Payload)), p)
	case w.Outcome == Failed:
		c.h.violate(invariant.RefusalChangesNothing, "%s holds what was refused: %s", node, w)
	}
}

func versionOf(rec record.Record) client.Version {
	return client.Version{Timestamp: uint64(rec.Version.Time), Incarnation: rec.Version.Incarnation, Changed: uint64(rec.Version.Changed)}
}

func describeRecord(raw []byte) string {
	if raw == nil {
		return "nothing"
	}
	rec, err := record.Decode(raw)
	if err != nil {
		return fmt.Sprintf("%x (%v)", raw, err)
	}
	return fmt.Sprintf("%s %s %q expiring at %d", rec.Kind, rec.Version, short(string(rec.Payload)), rec.ExpiresAt)
}

func describeMoves(t *topology.Topology) string {
	out := ""
	for v := range t.Ring {
		for i, s := range t.Ring[v].Slots {
			if s.Phase != topology.Stable {
				out += fmt.Sprintf(" vnode %d slot %d: %s to %s, %s;", v, i, t.NodeName(s.Node), t.NodeName(s.Incoming), s.Phase)
			}
		}
	}
	if out == "" {
		return fmt.Sprintf("%d nodes, no moves", len(t.Nodes))
	}
	return out
}
