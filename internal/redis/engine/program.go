package engine

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/stepwise"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
)

// Program is some commands that take effect together.
type Program struct {
	Commands [][][]byte
	RESP3    bool
	Database database.Number
	// Multi is set for EXEC, which has watches, and replies with an array.
	Multi   bool
	Watches []Watch
	// Awaits is set for a command that may block, and Woken if it has. Without commands, a program only asks for hints.
	Awaits []waiting.Key
	Woken  bool
	// ShortReply refuses the program if its reply has more than SmallBytes, whatever its Limits are.
	ShortReply bool
	// Impatient refuses the program if one of its commands would block.
	Impatient bool
	// Probes makes a program without commands reply with the states of its watched keys: see Result.States.
	Probes bool
	// Counts makes a program without commands reply with the numbers of keys in the shard that runs it: see Result.KeyCounts.
	Counts bool
	// Samples makes it reply as RANDOMKEY would for that shard, or with nothing if it has found no key quickly.
	Samples bool
	// IsAway is set if the client has selected another namespace than its home, and so cannot select the other databases of that.
	IsAway bool
}

// Watch is a stored key as it was at WATCH. Only whether there was a value counts, not its bytes.
type Watch struct {
	Key []byte
	Was Row
}

// holds reports whether nobody has written the key.
func (w Watch) holds(now Row) bool {
	return (w.Was.Value == nil) == (now.Value == nil) && w.Was.ExpiresAt == now.ExpiresAt &&
		(w.Was.Version == now.Version || now.Value == nil && now.Version == Version{})
}

// Footprint is what can be known of a program before it runs.
type Footprint struct {
	// Keys are those that it names, as they are stored, each once. Read are those whose values it needs.
	Keys, Read [][]byte
	// Mentions is how often its commands name a key, the same one or another.
	Mentions int
	// Any has the traits that one of its commands has, and All those that each has.
	Any, All Traits
	// Bytes is the size of the arguments.
	Bytes int
}

// Footprint returns that of the program.
// REQUIRES: its commands are known, and their arguments fit.
func (p *Program) Footprint() Footprint {
	f := Footprint{All: ^Traits(0)}
	for _, w := range p.Watches {
		f.Read = append(f.Read, w.Key)
	}
	var blind [][]byte
	for _, args := range p.Commands {
		cmd := Find(args)
		traits := cmd.TraitsOf(args)
		if f.Any, f.All = f.Any|traits, f.All&traits; traits.Has(Blind) {
			blind = append(blind, p.Database.StoredAll(cmd.Keys(args))...)
		} else {
			f.Read = append(f.Read, p.Database.StoredAll(cmd.Keys(args))...)
		}
		f.Read = append(f.Read, otherKeys(cmd, args)...)
		for _, a := range args[1:] {
			f.Bytes += len(a)
		}
	}
	f.Mentions = len(f.Read) + len(blind) - len(p.Watches)
	if f.Read = Distinct(f.Read); blind == nil {
		f.Keys = f.Read
	} else {
		f.Keys = Distinct(append(slices.Clip(f.Read), blind...))
	}
	return f
}

// Result is what a program has done.
type Result struct {
	Reply []byte
	// Written are the stored keys, without pages: at most maxWritten, which stand for the others.
	Written [][]byte
	// Ready has a waiting.Key, as a uvarint, for each key that may now serve blocked clients.
	Ready    []byte
	Messages []Message
}

const maxWritten = 10_000

// Message is what PUBLISH was asked to send.
type Message struct {
	Channel, Payload []byte
	// At is where the number of its receivers belongs in the reply, or -1.
	At int
	// Withheld is set by a caller that only counts the receivers.
	Withheld bool
}

// Programs pass between nodes of different versions, and records keep results, so these encodings must not change. They consist of
// uvarints, and of words, which are bytes after their length. A node declines a program with a flag that it does not know.
//
//	program  flags with the database, count of watches, each: key, has value, timestamp, incarnation, expiry; count of awaited keys, each;
//	         then each command: count, words
//	result   outcome, reply or error; count of written keys, each as a word; ready; then each message: channel, payload, 1 + place in the reply
//	blocked  blockedMark, with which no reply of Redis begins; the timeout; words
const (
	programRan = iota
	programFailed

	flagRESP3, flagMulti, flagWoken, flagShortReply, flagImpatient, flagProbes = 1, 2, 4, 8, 16, 32
	// flagEscapes is set for a program of database 0 with a marked word, unless the program is database.Verbatim. Older nodes take all keys
	// verbatim. So they decline the programs that they would misunderstand, and no others.
	flagEscapes   = 64
	flagCounts    = 128
	databaseShift = 8
	flagAway      = database.Count << databaseShift
	// flagRankWithScore is set for ZRANK or ZREVRANK with an option. Older nodes would ignore that, whereas they refuse all other new options.
	flagRankWithScore = 2 * flagAway
	flagSamples       = 2 * flagRankWithScore
	knownFlags        = 2*flagCounts - 1 | (database.Count-1)<<databaseShift | flagAway | flagRankWithScore | flagSamples

	blockedMark = 0
)

func flag(set bool, bit uint64) uint64 {
	if set {
		return bit
	}
	return 0
}

// hasMarkedWord reports whether the program belongs to database 0, and has a word that may be the stored key of another database.
func (p *Program) hasMarkedWord() bool {
	isMarked := func(word []byte) bool { return bytes.HasPrefix(word, []byte(database.Mark)) }
	return p.Database.Index() == 0 && slices.ContainsFunc(p.Commands, func(args [][]byte) bool { return slices.ContainsFunc(args, isMarked) })
}

func ranksWithScore(args [][]byte) bool {
	return len(args) > 3 && (is(args[0], "zrank") || is(args[0], "zrevrank"))
}

// Encode returns the encoding of the program.
func (p *Program) Encode() []byte {
	escapes := p.Database != database.Verbatim && p.hasMarkedWord()
	size := 64
	for _, args := range p.Commands {
		for _, a := range args {
			size += len(a) + 4
		}
	}
	b := binary.AppendUvarint(make([]byte, 0, size), flag(p.RESP3, flagRESP3)|flag(p.Multi, flagMulti)|flag(p.Woken, flagWoken)|
		flag(p.ShortReply, flagShortReply)|flag(p.Impatient, flagImpatient)|flag(p.Probes, flagProbes)|flag(escapes, flagEscapes)|
		flag(p.Counts, flagCounts)|flag(p.IsAway, flagAway)|flag(slices.ContainsFunc(p.Commands, ranksWithScore), flagRankWithScore)|
		flag(p.Samples, flagSamples)|uint64(p.Database.Index())<<databaseShift)
	b = binary.AppendUvarint(b, uint64(len(p.Watches)))
	for _, w := range p.Watches {
		b = varint.AppendBytes(b, w.Key)
		for _, n := range [...]uint64{flag(w.Was.Value != nil, 1), w.Was.Version.Timestamp, w.Was.Version.Incarnation, uint64(w.Was.ExpiresAt)} {
			b = binary.AppendUvarint(b, n)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(p.Awaits)))
	for _, k := range p.Awaits {
		b = binary.AppendUvarint(b, uint64(k))
	}
	for _, args := range p.Commands {
		b = binary.AppendUvarint(b, uint64(len(args)))
		for _, a := range args {
			b = varint.AppendBytes(b, a)
		}
	}
	return b
}

// DecodeProgram is the inverse of Program.Encode, except that database.Only becomes 0. The program aliases b.
func DecodeProgram(b []byte) (_ *Program, ok bool) {
	in := varint.Reader{Rest: b}
	flags := in.Number()
	p := &Program{RESP3: flags&flagRESP3 != 0, Multi: flags&flagMulti != 0, Woken: flags&flagWoken != 0, ShortReply: flags&flagShortReply != 0}
	p.Impatient, p.Probes, p.Database = flags&flagImpatient != 0, flags&flagProbes != 0, database.Number(flags>>databaseShift%database.Count)
	p.Counts, p.Samples, p.IsAway = flags&flagCounts != 0, flags&flagSamples != 0, flags&flagAway != 0
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		w := Watch{Key: in.Bytes()}
		if in.Number() != 0 {
			w.Was.Value = []byte{}
		}
		w.Was.Version, w.Was.ExpiresAt = Version{in.Number(), in.Number()}, int64(in.Number())
		p.Watches = append(p.Watches, w)
	}
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		p.Awaits = append(p.Awaits, waiting.Key(in.Number()))
	}
	for len(in.Rest) > 0 {
		args := make([][]byte, max(min(in.Number(), uint64(len(b))), 1))
		for i := range args {
			args[i] = in.Bytes()
		}
		p.Commands = append(p.Commands, args)
	}
	if flags&flagEscapes == 0 && p.hasMarkedWord() {
		p.Database = database.Verbatim
	}
	return p, !in.Bad && flags&^knownFlags == 0
}

// EncodeResult returns the encoding of what Execute has returned.
func EncodeResult(r Result, err error) []byte {
	if err != nil {
		return varint.AppendBytes([]byte{programFailed}, []byte(err.Error()))
	}
	b := binary.AppendUvarint(append(make([]byte, 0, len(r.Reply)+len(r.Reply)>>6+64), programRan), uint64(len(r.Reply)))
	b = binary.AppendUvarint(stepwise.Append(b, r.Reply), uint64(len(r.Written)))
	for _, key := range r.Written {
		b = varint.AppendBytes(b, key)
	}
	b = varint.AppendBytes(b, r.Ready)
	for _, m := range r.Messages {
		b = binary.AppendUvarint(varint.AppendBytes(varint.AppendBytes(b, m.Channel), m.Payload), uint64(m.At+1))
	}
	return b
}

// DecodeResult is the inverse of EncodeResult. The error is a Refusal.
func DecodeResult(b []byte) (r Result, _ error) {
	in := varint.Reader{Rest: b}
	outcome := in.Number()
	if r.Reply = in.Bytes(); outcome == programFailed {
		return Result{}, Refusal(r.Reply)
	}
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		r.Written = append(r.Written, in.Bytes())
	}
	for r.Ready = in.Bytes(); len(in.Rest) > 0; {
		r.Messages = append(r.Messages, Message{Channel: in.Bytes(), Payload: in.Bytes(), At: int(in.Number()) - 1})
	}
	return r, nil
}

// Blocked is the reply of a command that wants to wait for its keys.
type Blocked struct {
	// TimeoutMillis is 0 for no limit.
	TimeoutMillis int64
	// Args is the command to run from now on, unless it is nil.
	Args [][]byte
	// instead is the reply where nothing may wait.
	instead any
}

func (b Blocked) append(to []byte) []byte {
	to = binary.AppendUvarint(append(to, blockedMark), uint64(b.TimeoutMillis))
	for _, word := range b.Args {
		to = varint.AppendBytes(to, word)
	}
	return to
}

// Blocked returns what a program with Awaits has replied if it has found nothing, and else nil.
func (r *Result) Blocked() *Blocked {
	if len(r.Reply) == 0 || r.Reply[0] != blockedMark {
		return nil
	}
	in := varint.Reader{Rest: r.Reply[1:]}
	b := &Blocked{TimeoutMillis: int64(in.Number())}
	for len(in.Rest) > 0 {
		b.Args = append(b.Args, in.Bytes())
	}
	return b
}

// States yields what a program that probes has found, for each key in turn.
func (r *Result) States(yield func(waiting.State) bool) {
	for in := (varint.Reader{Rest: r.Reply[min(len(r.Reply), 1):]}); len(in.Rest) > 0 && yield(waiting.State(in.Number())); {
	}
}
