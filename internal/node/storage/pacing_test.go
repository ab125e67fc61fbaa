package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A writer that could write 1 GiB a second, and compactions that empty level 0 at a far lower rate.
func TestPacerKeepsLevel0Small(t *testing.T) {
	const memTable, commit = 16 << 20, 64 << 10
	for _, compactedPerSecond := range []float64{8 << 20, 32 << 20, 128 << 20} {
		var p pacer
		began := time.Unix(0, 0)
		shape, written, compacting, compacted := lsmShape{levels: 3}, 0, 0, began
		for now := began; now.Sub(began) < time.Minute; {
			wait := p.admit(commit, now)
			now = now.Add(wait + time.Second*commit/(1<<30))
			if written += commit; written%memTable == 0 {
				p.rotated()
				shape.sublevels++
			}
			if now.After(compacted) {
				if shape.sublevels, compacting = shape.sublevels-compacting, 0; shape.sublevels >= compactSublevels {
					compacting = shape.sublevels
					compacted = now.Add(time.Duration(float64(compacting*memTable) / compactedPerSecond * float64(time.Second)))
				}
			}
			p.observe(shape, memTable)
			if shape.sublevels+shape.levels > maxReadAmp || wait >= maxPaceDelay {
				t.Fatalf("at %v bytes a second: %+v, and a commit waits for %s", compactedPerSecond, shape, wait)
			}
		}
		if rate := float64(written) / 60; rate < 0.8*compactedPerSecond {
			t.Errorf("%v bytes a second are admitted, and %v could be compacted", rate, compactedPerSecond)
		}
	}
}

// Otherwise a store with many levels would slow writers without ever starting the compaction that ends this.
func TestNoPacingBeforeACompactionIsDue(t *testing.T) {
	for levels := range lastLevel + 1 {
		if room, behind := (lsmShape{sublevels: compactSublevels - 1, levels: levels, unflushed: 1}).headroom(); behind || room < 1 {
			t.Errorf("%d levels: room for %d memtables, behind: %t", levels, room, behind)
		}
	}
}

func TestNoPacingWhileTheFirstMemtablesFill(t *testing.T) {
	cfg := testConfig(t, vfs.NewMem())
	cfg.MemTableBytes = 32 << 20
	s, err := Open(cfg)
	noError(t, err)
	defer closeStore(t, s)
	for i := range 400 { // 12.5 MiB
		put(t, s, write(fmt.Sprint(i), value(1, string(make([]byte, 32<<10)))))
		m := s.Metrics()
		if _, behind := shapeOf(m, cfg.MemTableBytes).headroom(); behind {
			t.Fatalf("writes are paced with %d memtables of %d bytes in all", m.MemTable.Count, m.MemTable.Size)
		}
	}
}
