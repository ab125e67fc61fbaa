package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/table"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// Clients write the members of a typed table and look them up by two indexes, while an administrator adds, checks and drops those. One of the
// clients declares no index. The model knows only the records: every lookup has to find what they say at one moment.
const (
	tableClients = 3
	tableMembers = 4
	tableLasts   = 20 * time.Second
)

// member has no record if its Email is 0.
type member struct{ ID, Email, Team int }

type tableState [tableMembers]member

// tableRequest has the verb put, delete, find (by Email) or list (by Team).
type tableRequest struct {
	verb string
	member
}

// tableAnswer has the verdict done, duplicate or unknown. found has the members that a lookup has returned.
type tableAnswer struct {
	verdict string
	found   tableState
}

// where returns the members that match.
func (s tableState) where(matches func(member) bool) (found tableState) {
	for i, m := range s {
		if m.Email != 0 && matches(m) {
			found[i] = m
		}
	}
	return found
}

var tableModel = porcupine.Model{
	Init: func() any { return tableState{} },
	Hash: hashState,
	Step: func(state, input, output any) (bool, any) {
		s, q, a := state.(tableState), input.(tableRequest), output.(tableAnswer)
		switch {
		case q.verb == "find":
			return a.found == s.where(func(m member) bool { return m.Email == q.Email }), s
		case q.verb == "list":
			return a.found == s.where(func(m member) bool { return m.Team == q.Team }), s
		case a.verdict == "duplicate":
			return s.where(func(m member) bool { return m.Email == q.Email && m.ID != q.ID }) != tableState{}, s
		case q.verb == "delete":
			s[q.ID] = member{}
		default:
			s[q.ID] = q.member
		}
		return true, s
	},
}

// teamKey has a tag, so that a transaction can scan the entries of a team.
func teamKey(team int) table.Key { return table.Key{fmt.Sprintf("{team%d}", team)} }

var memberIndexes = []table.Index[member]{
	{Name: "email", Unique: true, Key: func(m member) table.Key { return table.Key{m.Email} }},
	{Name: "team", Key: func(m member) table.Key { return teamKey(m.Team) }},
}

// memberTable is the table of the present time, as one client has opened it.
type memberTable struct {
	*table.Table[member]
	c       *client.Client
	name    string
	indexes []table.Index[member]
}

// open goes on to the next table when its time has come, and reports whether that is open. Each table begins without indexes.
func (m *memberTable) open(ctx context.Context) bool {
	schema := table.Schema[member]{
		Name: fmt.Sprint("member", time.Now().Unix()/int64(tableLasts.Seconds())),
		Key:  func(m member) table.Key { return table.Key{m.ID} },
	}
	if schema.Name == m.name {
		return true
	}
	if _, err := table.Open(ctx, m.c, schema); err != nil {
		return false
	}
	schema.Indexes = m.indexes
	opened, err := table.Open(ctx, m.c, schema)
	if err == nil {
		m.Table, m.name = opened, schema.Name
	}
	return err == nil
}

func (l *linear) startTableClients() {
	l.mu.tables = map[string][]porcupine.Operation{}
	repeat := func(name string, indexes []table.Index[member], pause time.Duration, step func(context.Context, *memberTable, *rand.Rand)) {
		rng := l.r.w.stream(name)
		l.running.Go(func() {
			members := &memberTable{c: l.r.w.Client(client.WithNamespace(linearSpace)), indexes: indexes}
			defer members.c.Close()
			for !l.stop.Load() {
				time.Sleep(time.Duration(rng.ExpFloat64() * float64(pause)))
				ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
				if members.open(ctx) {
					step(ctx, members, rng)
				}
				cancel()
			}
		})
	}
	repeat("outdated client of tables", nil, 500*time.Millisecond, l.useTable)
	for _, name := range numbered("client of tables", tableClients) {
		repeat(name, memberIndexes, 500*time.Millisecond, l.useTable)
	}
	repeat("administrator of tables", memberIndexes, time.Second, l.changeIndex)
}

// changeIndex drops an index, or adds and checks it. Calls that fail leave the index half built or half dropped.
func (l *linear) changeIndex(ctx context.Context, members *memberTable, rng *rand.Rand) {
	index := memberIndexes[rng.IntN(len(memberIndexes))].Name
	verb, change := "add index", members.AddIndex
	if rng.IntN(4) == 0 {
		verb, change = "drop index", members.DropIndex
	}
	err := change(ctx, index)
	if err == nil && verb == "add index" {
		err = members.CheckIndex(ctx, index)
	}
	l.r.history.Note("%s %s: %s %s: %v", linearSpace, members.name, verb, index, err)
	if errors.Is(err, table.ErrIndexDamaged) {
		l.r.history.violate(invariant.Serializable, "%s/%s: %v", linearSpace, members.name, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts[verb+" "+verdictOf(err)]++
}

// useTable makes one write or lookup, and records it.
func (l *linear) useTable(ctx context.Context, members *memberTable, rng *rand.Rand) {
	verbs := []string{"put", "put", "put", "delete"}
	if members.indexes != nil {
		verbs = append(verbs, "find", "find")
	}
	if members.indexes != nil && l.r.cfg.partitioned() {
		verbs = append(verbs, "list")
	}
	q := tableRequest{oneOf(rng, verbs...), member{ID: rng.IntN(tableMembers), Email: 1 + rng.IntN(2*tableMembers), Team: rng.IntN(2)}}
	op := porcupine.Operation{Input: q, Call: l.events.Add(1)}
	found, err := members.do(ctx, q)
	op.Return = l.events.Add(1)
	a := tableAnswer{verdict: verdictOf(err)}
	for _, m := range found {
		a.found[m.ID] = m
	}
	switch isLookup := q.verb == "find" || q.verb == "list"; {
	case errors.Is(err, table.ErrDuplicate):
		a.verdict = "duplicate"
	case a.verdict == "unknown" && isLookup:
		a.verdict = "failed"
	}
	l.r.history.Note("%s %s [%d-%d]: %+v -> %+v %v", linearSpace, members.name, op.Call, op.Return, q, a, err)
	if a.verdict == "unknown" {
		op.Return = math.MaxInt64
	}
	op.Output = a
	l.r.timeline.touch(Tables)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts["table "+q.verb+" "+a.verdict]++
	if a.verdict != "failed" {
		l.mu.tables[members.name] = append(l.mu.tables[members.name], op)
	}
}

func (m *memberTable) do(ctx context.Context, q tableRequest) (found []member, err error) {
	switch q.verb {
	case "put":
		return nil, m.Put(ctx, q.member)
	case "delete":
		return nil, m.Delete(ctx, q.ID)
	case "find":
		one, err := m.Find(ctx, "email", q.Email)
		if errors.Is(err, client.ErrNotFound) {
			return nil, nil
		}
		return []member{one}, err
	}
	err = m.c.Transaction(ctx, func(tx *client.Transaction) (err error) {
		found, err = m.In(tx).List(ctx, table.Query{Index: "team", Match: teamKey(q.Team)})
		return err
	})
	return found, err
}
