package storage

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// pacedLoad simulates a writer that could write 1 GiB a second, and compactions that empty level 0 at a far lower rate. After each, the
// levels below take deeperWork times as long. It returns the bytes of each second.
func pacedLoad(t *testing.T, p *pacer, began time.Time, compactedPerSecond, deeperWork float64) (seconds [120]float64) {
	const commit = 64 << 10
	shape, written, compacting, compacted, idle := lsmShape{levels: 4}, 0, 0, began, began
	for now := began; now.Sub(began) < time.Duration(len(seconds))*time.Second; {
		seconds[now.Sub(began)/time.Second] += commit
		wait := p.admit(1, commit, now)
		now = now.Add(wait + time.Second*commit/(1<<30))
		if written += commit; written%pacedMemTable == 0 {
			p.rotated()
			shape.sublevels++
		}
		if now.After(compacted) {
			shape.sublevels, compacting = shape.sublevels-compacting, 0
		}
		if now.After(idle) && shape.sublevels >= compactSublevels {
			compacting = shape.sublevels
			took := float64(compacting*pacedMemTable) / compactedPerSecond * float64(time.Second)
			compacted, idle = now.Add(time.Duration(took/(1+deeperWork))), now.Add(time.Duration(took))
		}
		shape.compacting = now.Before(idle)
		p.observe(shape, pacedMemTable, now)
		if shape.sublevels+shape.levels > maxReadAmp || wait >= maxPaceDelay {
			t.Fatalf("at %v bytes a second: %+v, and a commit waits for %s", compactedPerSecond, shape, wait)
		}
	}
	return seconds
}

const pacedMemTable = 16 << 20

func TestPacerKeepsLevel0SmallAndWritersSteady(t *testing.T) {
	for _, compactedPerSecond := range []float64{8 << 20, 32 << 20, 128 << 20} {
		seconds := pacedLoad(t, &pacer{}, time.Unix(0, 0), compactedPerSecond, 3)
		settled, sum := seconds[30:], 0.0
		for _, bytes := range settled {
			sum += bytes
		}
		mean := sum / float64(len(settled))
		if mean < 0.8*compactedPerSecond || slices.Min(settled) < mean/4 || slices.Max(settled) > mean*2.5 {
			t.Errorf("%.0f to %.0f bytes a second are admitted, %.0f on average, and %.0f could be compacted", slices.Min(settled), slices.Max(settled), mean, compactedPerSecond)
		}
	}
}

func TestPacerForgetsASlowPeriod(t *testing.T) {
	p, began := &pacer{}, time.Unix(0, 0)
	pacedLoad(t, p, began, 8<<20, 3)
	p.observe(lsmShape{levels: 4}, pacedMemTable, began.Add(2*time.Minute))
	for now := began.Add(3 * time.Minute); p.mu.written < 3*pacedMemTable; now = now.Add(time.Millisecond) {
		if wait := p.admit(1, 1<<20, now); wait > 0 {
			t.Fatalf("a minute after the last compaction, a commit waits for %s", wait)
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

// With a feed, or while a replica is down, memtables fill twice as fast as records arrive.
func TestPacerCountsRowsAndHints(t *testing.T) {
	const valueBytes = 32 << 10
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	plain := write("k", value(1, string(make([]byte, valueBytes))))
	rec, err := record.Decode(plain.Record)
	noError(t, err)
	logged := plain
	logged.Rows = []changelog.Row{changelog.NewRow(plain.Vnode, plain.Key, rec, nil)}
	for name, c := range map[string]struct {
		write  Write
		hints  []Hint
		values uint64
	}{
		"a record":   {plain, nil, 1},
		"with a row": {logged, nil, 2},
		"with hints": {plain, []Hint{{Target: 2, Seq: 1, Write: plain}, {Target: 3, Seq: 2, Write: plain}}, 3},
	} {
		before := s.Disk.pacer.demand()
		s.Disk.Pace(1, 1, len(c.write.Key)+len(c.write.Record))
		commit, err := s.Apply([]Write{c.write}, c.hints)
		noError(t, err)
		noError(t, commit.Wait())
		if after := s.Disk.pacer.demand(); (after-before)/valueBytes != c.values {
			t.Errorf("%s: the pacer has counted %d bytes, want %d values of %d", name, after-before, c.values, valueBytes)
		}
	}
}

func TestOutputRestsOnlyForReaders(t *testing.T) {
	const seconds = 10 // at the least rate
	rate := outputRate{least: 16 << 20, perByte: 4}
	for name, c := range map[string]struct {
		reads, writeRate uint64
		urgent           bool
		want             time.Duration
	}{
		"nobody reads":          {},
		"gets after a load":     {reads: 1, want: seconds * time.Second},
		"writers need more":     {reads: 1, writeRate: 4 << 20, want: seconds * time.Second / 2},
		"somebody waits for it": {reads: 1, urgent: true},
	} {
		var p outputPacer
		var rested, longest time.Duration
		began, d := time.Now(), outputDemand{urgent: c.urgent}
		for range seconds * int(rate.least) / outputBufferBytes {
			d.reads, d.writtenBytes = d.reads+c.reads, uint64(float64(c.writeRate)*rested.Seconds())
			rest := p.rest(outputBufferBytes, rate, d, began.Add(rested))
			rested, longest = rested+rest, max(longest, rest)
			if rested == 0 && c.want > 0 && d.reads > 1 {
				t.Fatalf("%s: it begins with a burst", name)
			}
		}
		if (rested-c.want).Abs() > demandPeriod || longest > 10*time.Millisecond {
			t.Errorf("%s: it rests for %s, and up to %s at once; want %s in short pauses", name, rested, longest, c.want)
		}
	}
}

func TestAWaiterEndsARest(t *testing.T) {
	var e engine
	resting := e.awaited.signal()
	first, second := e.hurry(), e.hurry()
	if first(); !chans.IsClosed(resting) || !chans.IsClosed(e.awaited.signal()) {
		t.Error("a flush rests while somebody waits")
	}
	if second(); chans.IsClosed(e.awaited.signal()) {
		t.Error("it stays urgent")
	}
}

// A namespace that writes little does not wait for the debts of one that writes much, and that one is slowed as if it were alone.
func TestPacingIsFair(t *testing.T) {
	waits := func(withQuiet bool) (busy, quiet time.Duration) {
		var p pacer
		now := time.Now()
		p.observe(lsmShape{sublevels: 100}, 64<<20, now)
		for range 100 {
			wait := p.admit(1, 500_000, now)
			if busy += wait; withQuiet {
				quiet += p.admit(2, 200, now)
			}
			now = now.Add(wait)
		}
		return busy, quiet
	}
	alone, _ := waits(false)
	if busy, quiet := waits(true); quiet > 0 || alone == 0 || busy < alone*8/10 {
		t.Errorf("the quiet namespace waits %s, and the busy one %s; alone %s", quiet, busy, alone)
	}
}
