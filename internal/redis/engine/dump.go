package engine

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
)

func dump(c *call) any {
	key, value := c.args[1], c.get(c.args[1]).Value
	if value == nil {
		return nil
	}
	p := rdb.Piece{Type: c.typeOf(value).String(), Value: value}
	if c.isCollection(value) {
		p.Members = c.membersOf(c.space.Open(key, value))
	}
	return rdb.Dump(p, c.now())
}

func texts(words ...[]byte) (out []string) {
	for _, word := range words {
		out = append(out, string(word))
	}
	return out
}

// membersOf returns the members as package rdb has them.
func (c *call) membersOf(col *collection.Collection) (members [][]string) {
	switch col.Type {
	case collection.TypeList:
		for element := range (collection.List{Collection: col}).Range(0, col.Len(), false) {
			members = append(members, texts(element))
		}
	case collection.TypeStream:
		return c.membersOfStream(collection.Stream{Collection: col})
	default:
		all := slices.Collect(collection.Table{Collection: col}.All())
		col.Type.Sort(all)
		for _, m := range all {
			if col.Type == collection.TypeSortedSet {
				m.Value = strconv.AppendFloat(nil, m.Score, 'g', -1, 64)
			}
			member := texts(m.Name, m.Value)
			if m.ExpiresAt != 0 {
				member = append(member, strconv.FormatInt(c.forClients(m.ExpiresAt), 10))
			}
			members = append(members, member)
		}
	}
	return members
}

func (c *call) membersOfStream(s collection.Stream) (members [][]string) {
	for _, e := range s.Range(collection.ID{}, collection.MaxID, 0, false) {
		members = append(members, append([]string{e.ID.String()}, texts(e.Words...)...))
	}
	h := s.History()
	members = append(members, []string{"history", h.Last.String(), strconv.Itoa(h.Added), h.MaxDeleted.String()})
	for _, g := range s.Groups() {
		members = append(members, []string{"group", string(g.Name), g.Last.String(), strconv.Itoa(g.Read)})
		for _, consumer := range g.Consumers() {
			members = append(members, texts([]byte("consumer"), g.Name, consumer.Name))
			for _, p := range g.PendingOf(consumer.Name).From(collection.ID{}, 0) {
				members = append(members, []string{"pending", string(g.Name), string(p.Consumer), p.ID.String(), fmt.Sprint(p.DeliveredAt), strconv.Itoa(p.Deliveries)})
			}
		}
		for _, p := range g.Pending().From(collection.ID{}, 0) {
			if p.Released {
				members = append(members, []string{"released", string(g.Name), p.ID.String(), strconv.Itoa(p.Deliveries)})
			}
		}
	}
	producers, usual := s.Producers(c.now()), collection.DefaultProducerStats
	if producers.DurationSeconds != usual.DurationSeconds || producers.MaxMessages != usual.MaxMessages {
		members = append(members, []string{"idmp", strconv.Itoa(producers.DurationSeconds), strconv.Itoa(producers.MaxMessages)})
	}
	for _, m := range producers.Messages() {
		members = append(members, []string{"message", string(m.Producer), string(m.Name), m.ID.String()})
	}
	return members
}

const errBadPayload = "ERR Bad data format"

func restore(c *call) any {
	key, replaces, absolute := c.args[1], false, false
	for w, aged := words(c.args[4:]), false; len(w) > 0; {
		switch {
		case w.flag("replace", &replaces) || w.flag("absttl", &absolute):
		case !aged && w.has("idletime", 1):
			require(integer(w.next()) >= 0, "ERR Invalid IDLETIME value, must be >= 0")
			aged = true
		default:
			require(!aged && w.has("freq", 1), ErrSyntax)
			frequency := integer(w.next())
			require(0 <= frequency && frequency <= math.MaxUint8, "ERR Invalid FREQ value, must be >= 0 and <= 255")
			aged = true
		}
	}
	require(replaces || !c.exists(key), "BUSYKEY Target key name already exists.")
	expiry, past := Expiry{}, false
	if ttl := integer(c.args[2]); ttl != 0 {
		require(ttl > 0, "ERR Invalid TTL value, must be >= 0")
		var at int64
		expiry, at = c.moment(c.args[2], false, !absolute)
		past = at <= c.now()
	}
	switch value, col := c.restored(key, c.args[3]); {
	case past && c.exists(key):
		c.put(key, nil, Never)
	case past:
	case col != nil:
		c.saveUntil(col, "restore", expiry)
	default:
		require(!c.isCollection(value), errBadPayload+": the string begins with the bytes that mark a collection")
		c.put(key, value, expiry)
	}
	return OK
}

// restored returns the string or the collection in a payload.
func (c *call) restored(key, payload []byte) (value []byte, col *collection.Collection) {
	err := rdb.Restore(payload, func(p rdb.Piece) error {
		require(p.Lacks == "", errBadPayload+": "+p.Lacks)
		if value = p.Value; p.Type == "string" {
			c.checkSize(len(value))
			return nil
		} else if !c.Rule.Groups() {
			return refusal("%s; nothing was written", NoCollections(c.Namespace))
		}
		for t := collection.TypeList; col == nil; t++ {
			if t.String() == p.Type {
				col = c.space.New(key, t)
			}
		}
		for _, m := range p.Members {
			c.addMember(col, m)
		}
		return nil
	})
	switch {
	case err == rdb.ErrChecksum, errors.Is(err, rdb.ErrVersion):
		refuse("ERR DUMP payload version or checksum are wrong")
	case errors.Is(err, rdb.ErrDamaged):
		refuse(errBadPayload)
	}
	check(err)
	return value, col
}

func (c *call) addMember(col *collection.Collection, member []string) {
	m := make([][]byte, len(member))
	for i, word := range member {
		c.checkSize(len(word))
		c.budget.Hold(len(word))
		m[i] = []byte(word)
	}
	added := collection.Member{Name: m[0], Score: 1}
	switch col.Type {
	case collection.TypeList:
		collection.List{Collection: col}.Push(collection.Right, m[0])
		return
	case collection.TypeStream:
		c.addToStream(collection.Stream{Collection: col}, m)
		return
	case collection.TypeHash:
		added.Value = m[1]
		if len(m) > 2 {
			added.ExpiresAt = c.slew().Time(min(int64(integer(m[2])), collection.MaxExpiry))
		}
		hash := collection.Table{Collection: col}
		require(!hash.Has(added.Name), errBadPayload)
		c.putField(hash, added)
		return
	case collection.TypeSortedSet:
		added.Score, _ = strconv.ParseFloat(member[1], 64)
	}
	require(collection.Table{Collection: col}.Put(added), errBadPayload)
}

func (c *call) addToStream(s collection.Stream, m [][]byte) {
	id := func(i int) collection.ID {
		parsed, _ := parseID(m[i], 0)
		return parsed
	}
	switch string(m[0]) {
	case "history":
		s.SetHistory(collection.History{Last: id(1), Added: max(integer(m[2]), s.Len()), MaxDeleted: id(3)})
	case "group":
		require(s.Group(m[1]) == nil, errBadPayload)
		(&collection.Group{Stream: s, Name: m[1], Last: id(2), Read: integer(m[3])}).Put()
	case "consumer":
		s.Group(m[1]).PutConsumer(collection.Consumer{Name: m[2], SeenAt: c.now(), ActiveAt: c.now()})
	case "pending":
		s.Group(m[1]).Assign(collection.Pending{ID: id(3), Consumer: m[2], DeliveredAt: int64(integer(m[4])), Deliveries: integer(m[5])})
	case "released":
		c.requireUpgrade("a stream with entries that XNACK has released")
		s.Group(m[1]).Assign(collection.Pending{ID: id(2), Deliveries: integer(m[3]), Released: true})
	case "idmp":
		c.requireUpgrade("a stream with IDMP")
		producers := s.Producers(c.now())
		producers.DurationSeconds = integerIn(m[1], 1, maxProducerSeconds, errBadPayload)
		producers.MaxMessages = integerIn(m[2], 1, maxProducerMessages, errBadPayload)
		producers.Put()
	case "message":
		c.requireUpgrade("a stream with IDMP")
		remember(s.Producers(c.now()), collection.Message{Producer: m[1], Name: m[2], ID: id(3)})
	default:
		s.Add(collection.Entry{ID: id(0), Words: m[1:]})
	}
}

// ErrCheckpoint is the refusal of a program whose CHECKPOINT has found another value.
const ErrCheckpoint = Refusal("the key of CHECKPOINT has another value: nothing was written")

// checkpoint serves CHECKPOINT KEY OLD NEW, which Redis lacks. It replaces a string, where an empty one stands for none. The whole program is
// refused if the key has another, or if a later command fails. So a program that is sent again takes effect once.
func checkpoint(c *call) any {
	if !bytes.Equal(c.get(c.args[1]).Value, c.args[2]) {
		collection.Fail(ErrCheckpoint)
	}
	value := c.args[3]
	if c.checkSize(len(value)); len(value) == 0 {
		value = nil
	}
	require(!c.isCollection(value), ErrWrongType)
	c.put(c.args[1], value, Never)
	c.allOrNothing = true
	return OK
}
