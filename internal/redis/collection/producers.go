package collection

import (
	"encoding/binary"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/btree"
)

// Producers is what a stream remembers of recent messages, so that a message which is sent again adds no second entry. Redis calls this IDMP.
// The tree is empty in a stream that has never used it.
//
//	byProducer  'c' → the configuration and the counters
//	            'e' ID producer name
//	            'n' producer name → ID turn(8)
//	            'o' producer turn(8) → ID name
//
// The turns order the messages of a producer by their arrival. A message has expired once its ID is older than the duration. Reads
// pass over such messages, and Sweep removes them.
type Producers struct {
	stream    Stream
	nowMillis int64
	// Changes of these count after Put.
	ProducerStats
}

// ProducerStats has the configuration and the counters of Producers.
type ProducerStats struct {
	// DurationSeconds is for how long a message is remembered, and MaxMessages how many are for each producer.
	DurationSeconds, MaxMessages int
	// Added counts the messages that were ever remembered, and Duplicates those that were sent again.
	Added, Duplicates int
}

// DefaultProducerStats are those of a new stream, as in Redis.
var DefaultProducerStats = ProducerStats{DurationSeconds: 100, MaxMessages: 100}

// Message is the name that a producer has given to an entry.
type Message struct {
	Producer, Name []byte
	ID             ID
}

var statsKey = []byte{'c'}

func producerPrefix(kind byte, producer []byte) []byte {
	return varint.AppendBytes([]byte{kind}, producer)
}

func (m Message) expiryKey() []byte {
	return append(varint.AppendBytes(m.ID.after([]byte{'e'}), m.Producer), m.Name...)
}

func (m Message) nameKey() []byte { return append(producerPrefix('n', m.Producer), m.Name...) }

func orderKey(producer []byte, turn uint64) []byte {
	return binary.BigEndian.AppendUint64(producerPrefix('o', producer), turn)
}

func decodeTurn(b []byte) uint64 {
	turn, _ := cut(b, 8)
	return binary.BigEndian.Uint64(turn)
}

func fromExpiryKey(key []byte) Message {
	_, rest := cut(key, 1)
	id, rest := cutID(rest)
	in := varint.Reader{Rest: rest}
	producer := in.Bytes()
	return Message{producer, in.Rest, id}
}

func fromOrderKey(key, value []byte) (_ Message, turn uint64) {
	_, rest := cut(key, 1)
	in := varint.Reader{Rest: rest}
	producer := in.Bytes()
	id, name := cutID(value)
	return Message{producer, name, id}, decodeTurn(in.Rest)
}

// Producers returns those of the stream at a time.
func (s Stream) Producers(nowMillis int64) *Producers {
	p := &Producers{s, nowMillis, DefaultProducerStats}
	if value, found := p.tree().Get(statsKey); found {
		in := varint.Reader{Rest: value}
		p.ProducerStats = ProducerStats{int(in.Number()), int(in.Number()), int(in.Number()), int(in.Number())}
	}
	return p
}

func (p *Producers) tree() *btree.Tree { return &p.stream.trees[byProducer] }

func (p *Producers) ranksOf(prefix []byte) (from, to int) {
	return p.tree().Rank(prefix), p.tree().Rank(record.PrefixEnd(prefix))
}

// Put stores the configuration and the counters.
func (p *Producers) Put() {
	var value []byte
	for _, n := range [...]int{p.DurationSeconds, p.MaxMessages, p.Added, p.Duplicates} {
		value = binary.AppendUvarint(value, uint64(n))
	}
	p.tree().Put(statsKey, value)
}

// Clear forgets all messages, and does what Put does.
func (p *Producers) Clear() {
	p.stream.deleteRange(byProducer, 0, p.tree().Len)
	p.Put()
}

// oldest returns the least ID that has not expired.
func (p *Producers) oldest() ID {
	return ID{Millis: uint64(max(p.nowMillis-1000*int64(p.DurationSeconds)+1, 0))}
}

func (p *Producers) expired(m Message) bool { return m.ID.Compare(p.oldest()) < 0 }

// Find returns the ID of the entry that a message has added.
func (p *Producers) Find(producer, name []byte) (_ ID, found bool) {
	m := Message{Producer: producer, Name: name}
	value, found := p.tree().Get(m.nameKey())
	if found {
		m.ID, _ = cutID(value)
	}
	return m.ID, found && !p.expired(m)
}

// Remember adds or replaces a message. If its producer then has too many, the one that has arrived first is forgotten.
func (p *Producers) Remember(m Message) {
	p.forget(m)
	from, to := p.ranksOf(producerPrefix('o', m.Producer))
	turn := uint64(0)
	if from < to {
		_, last := fromOrderKey(p.tree().At(to - 1))
		turn = last + 1
	}
	if from < to && to-from >= p.MaxMessages {
		first, _ := fromOrderKey(p.tree().At(from))
		p.forget(first)
	}
	p.tree().Put(m.expiryKey(), nil)
	p.tree().Put(m.nameKey(), binary.BigEndian.AppendUint64(m.ID.after(nil), turn))
	p.tree().Put(orderKey(m.Producer, turn), append(m.ID.after(nil), m.Name...))
}

// forget removes the message that has the producer and the name of m, if there is one.
func (p *Producers) forget(m Message) {
	value, found := p.tree().Get(m.nameKey())
	if !found {
		return
	}
	id, turn := cutID(value)
	m.ID = id
	for _, key := range [...][]byte{m.expiryKey(), m.nameKey(), orderKey(m.Producer, decodeTurn(turn))} {
		p.tree().Delete(key)
	}
}

// expiryRanks returns the ranks of the keys by expiry. Those in [from, live) have expired, and those in [live, to) have not.
func (p *Producers) expiryRanks() (from, live, to int) {
	from, to = p.ranksOf([]byte{'e'})
	return from, p.tree().Rank(p.oldest().after([]byte{'e'})), to
}

// sweptAtOnce is more than the one message that an entry can add, so the expired messages never pile up.
const sweptAtOnce = 4

// Sweep removes some of the expired messages, or all of them if there are no others. It should be called for each new entry.
func (p *Producers) Sweep() {
	from, live, to := p.expiryRanks()
	if from < live && live == to {
		p.Clear()
		return
	}
	for range min(live-from, sweptAtOnce) {
		key, _ := p.tree().At(from)
		p.forget(fromExpiryKey(key))
	}
}

// Count returns how many producers have messages that have not expired, and how many such messages there are.
func (p *Producers) Count() (producers, messages int) {
	for rank, end := p.ranksOf([]byte{'o'}); rank < end; {
		p.stream.space.Step(1)
		first, _ := fromOrderKey(p.tree().At(rank))
		_, next := p.ranksOf(producerPrefix('o', first.Producer))
		rank = max(next, rank+1) // a damaged tree must not make this loop endless
		if newest, _ := fromOrderKey(p.tree().At(rank - 1)); !p.expired(newest) {
			producers++
		}
	}
	_, live, to := p.expiryRanks()
	return producers, to - live
}

// Messages returns those that have not expired. The messages of a producer follow each other, in the order of their arrival.
func (p *Producers) Messages() (all []Message) {
	from, to := p.ranksOf([]byte{'o'})
	for key, value := range p.stream.entries(byProducer, from, to, false) {
		m, _ := fromOrderKey(key, value)
		all = append(all, m)
	}
	return slices.DeleteFunc(all, p.expired)
}
