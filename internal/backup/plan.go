package backup

import (
	"bytes"
	"context"
	"math/bits"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/ring"
)

// Order is the order in which a restore sends records. A restore must continue in the order in which it began. So a change of how
// stretches and slices are cut needs a new Order.
type Order int

const (
	// ByKeys is the order of the backup.
	ByKeys Order = iota
	// ByRing is the order in which nodes store records: by their place on the ring. It needs temporary files.
	ByRing
)

const (
	// stretchBytes is how much is sorted at a time, by sortedBytes.
	stretchBytes = 512 << 20
	// maxSlices is into how many slices a stretch is sorted at most. Each has a buffer meanwhile.
	maxSlices = 256
	// sampleKeys is how many stored keys Continue looks at for each slice of a stretch. If none is of the last slice, more is sent again.
	sampleKeys = 4
)

// sortedBytes returns about how large records are in a temporary file before it is compressed.
func sortedBytes(records, bytes int64) int64 { return bytes + 16*records }

// Plan is the order of a restore, and where it begins. It is cut into steps, which are about as large as parts or larger: the slices of
// the first stretch, then those of the next one.
type Plan struct {
	// Point is set if archived changes may be restored, too.
	Point *Point

	repository *Repository
	namespace  *Namespace
	prefix     []byte
	stretches  []stretch
	// first is the step with which the restore begins.
	first int
}

// stretch is a range of keys that consists of whole parts. Its records are sent slice by slice of the ring. In the order of keys, each
// part is a stretch with one slice.
type stretch struct {
	from, to          []byte
	firstStep, slices int
	records, bytes    int64
}

// sliceOf returns the slice that a key of the stretch belongs to.
func (s *stretch) sliceOf(key []byte) int {
	slice, _ := bits.Mul64(uint64(ring.TokenOf(key)), uint64(s.slices))
	return int(slice)
}

// Plan returns the plan for all records of a namespace whose keys begin with a prefix.
func (r *Repository) Plan(ctx context.Context, ns *Namespace, prefix []byte, order Order) (*Plan, error) {
	p := &Plan{repository: r, namespace: ns, prefix: prefix}
	s := &stretch{}
	for part, err := range r.partsWith(ctx, ns, prefix) {
		if err != nil {
			return nil, err
		}
		if s.slices == 0 || order == ByKeys || sortedBytes(s.records+part.Records, s.bytes+part.Bytes) > r.stretchBytes {
			p.stretches = append(p.stretches, stretch{from: part.From, firstStep: s.firstStep + s.slices})
			s = &p.stretches[len(p.stretches)-1]
		}
		s.to, s.slices, s.records, s.bytes = part.to, min(s.slices+1, maxSlices), s.records+part.Records, s.bytes+part.Bytes
	}
	return p, nil
}

// CompressedBytes estimates how much disk space the records with a prefix need when they are restored, by their size in the backup.
func (r *Repository) CompressedBytes(ctx context.Context, ns *Namespace, prefix []byte) (sum int64, _ error) {
	for part, err := range r.partsWith(ctx, ns, prefix) {
		if err != nil {
			return 0, err
		}
		stored := int64(0)
		for _, layer := range part.Layers {
			stored += layer.Keys.Size
			if layer.Values != nil {
				stored += layer.Values.Size
			}
		}
		sum += min(stored, part.Bytes) // later layers replace records of earlier ones
	}
	return sum, nil
}

// Start returns the first key that has to be read from the backup, or nil.
func (p *Plan) Start() []byte {
	for _, s := range p.stretches {
		if p.first < s.firstStep+s.slices {
			return s.from
		}
	}
	return nil
}

// Continues reports whether the plan leaves out what an earlier restore has stored.
func (p *Plan) Continues() bool { return p.first > 0 }

// StoredBytes returns about how many bytes of keys and values the plan leaves out.
func (p *Plan) StoredBytes() (n int64) {
	for _, s := range p.stretches {
		n += s.bytes * int64(min(max(p.first-s.firstStep, 0), s.slices)) / int64(s.slices)
	}
	return n
}

// Continue finds out how far an interrupted Restore into a namespace came, and leaves that out of the plan.
//
// Nothing notes the progress of a restore, so that it can continue from any machine. The step of any stored record tells it:
// at most stepsAtOnce steps before that one are incomplete. If the namespace has records that are not from the backup, they say
// nothing, and nothing is left out.
func (p *Plan) Continue(ctx context.Context, c Store, into string) error {
	last, step, err := p.lastStored(ctx, c, into)
	if err != nil || step <= stepsAtOnce {
		return err
	}
	if at := last.Version.Timestamp; p.Point != nil && p.Point.Replays() && at > uint64(p.namespace.Moment.Time) && at <= uint64(p.Point.until) {
		p.first = step - stepsAtOnce // the record is from the archive
		return nil
	}
	for rec, err := range p.repository.RecordsFrom(ctx, p.namespace, p.prefix, last.Key) {
		if err != nil {
			return err
		}
		if order := bytes.Compare(rec.Key, last.Key); order >= 0 {
			if order == 0 && uint64(rec.Version.Time) == last.Version.Timestamp && rec.Version.Incarnation == last.Version.Incarnation {
				p.first = step - stepsAtOnce
			}
			break
		}
	}
	return nil
}

// lastStored returns a stored record that is as late in the plan as can be found quickly, and its step.
func (p *Plan) lastStored(ctx context.Context, c Store, into string) (last client.Record, step int, _ error) {
	end := 0 // of the stretches that have a stored record in them or behind them
	for none := len(p.stretches); end < none; {
		middle := (end + none) / 2
		found := false
		for _, err := range c.Scan(ctx, client.Range{Prefix: p.prefix, Start: p.stretches[middle].from, Limit: 1, KeysOnly: true}, client.Namespace(into), client.NoSnapshot()) {
			if found = true; err != nil {
				return last, 0, err
			}
		}
		if found {
			end = middle + 1
		} else {
			none = middle
		}
	}
	if end == 0 {
		return last, 0, nil
	}
	s := &p.stretches[end-1]
	for rec, err := range c.Scan(ctx, client.Range{Prefix: p.prefix, Start: s.from, End: s.to, Limit: sampleKeys * s.slices, KeysOnly: true}, client.Namespace(into), client.NoSnapshot()) {
		if err != nil {
			return last, 0, err
		}
		if own := s.firstStep + s.sliceOf(rec.Key); own >= step {
			last, step = rec, own
		}
	}
	return last, step, nil
}
