package table

import "testing"

// The model has a table with two records and one unique index, in which a record has the value 1 or 2. 0 stands for no record.
type modelState struct {
	records [2]int8
	// entries has for each value 1 plus the number of the record that its entry points to, or 0.
	entries [3]int8
	index   modelIndex
	// generations counts the indexes that were added.
	generations int8
	admins      [2]modelAdmin
}

type modelIndex struct {
	state      indexState // "" if the catalog lacks the index
	generation int8
}

// modelAdmin is a call of AddIndex or DropIndex. It may stop for good at any step.
type modelAdmin struct {
	// began is the index after the first step of the call, or zero if there is no call.
	began modelIndex
	// next is the record or the entry that the scan reaches next. found is what the scan has seen there, before the transaction for it.
	next, found int8
}

const modelGenerations = 3

// model has the rule of DESIGN.md that is left out, or 0.
type model struct{ without int }

// write returns the state after a put or a delete, by a process that declares the index or not.
func (m model) write(s modelState, record, value int8, declares bool) modelState {
	isMaintained := s.index.state == ready || s.index.state == building && m.without != 1
	if isMaintained && !declares && m.without != 2 {
		return s
	}
	old := s.records[record]
	if isMaintained && declares && old != value {
		if value != 0 && s.entries[value] != 0 {
			return s
		}
		if s.entries[old] == record+1 || m.without == 3 {
			s.entries[old] = 0
		}
		if value != 0 {
			s.entries[value] = record + 1
		}
	}
	s.records[record] = value
	return s
}

// begin returns the state after the first step of AddIndex or DropIndex.
func (m model) begin(s modelState, admin int, aim indexState) modelState {
	switch {
	case aim == building && s.index.state == "" && s.generations < modelGenerations:
		s.generations++
		s.index = modelIndex{building, s.generations}
	case aim == dropping && s.index.state != "":
		s.index.state = dropping
	}
	if s.index.state == aim {
		s.admins[admin] = modelAdmin{began: s.index}
	}
	return s
}

// proceed returns the state after the next step of a call.
func (m model) proceed(s modelState, admin int) modelState {
	a := &s.admins[admin]
	isCurrent := s.index == a.began || m.without == 6 && s.index.state == a.began.state
	switch {
	case a.began.state == "":
	case a.next < 2 && a.found == 0: // the scan is no transaction, and checks nothing
		a.found = s.records[a.next]
		if a.began.state == dropping {
			a.found = s.entries[a.next+1]
		}
		if a.found == 0 {
			a.next++
		}
	case !isCurrent:
		*a = modelAdmin{}
	case a.next == 2 && a.began.state == building:
		s.index.state, *a = ready, modelAdmin{}
	case a.next == 2:
		s.index, *a = modelIndex{}, modelAdmin{}
	case a.began.state == dropping:
		if m.without != 5 {
			s.entries[a.next+1] = 0
		}
		a.next, a.found = a.next+1, 0
	default:
		return m.backfill(s, admin)
	}
	return s
}

func (m model) backfill(s modelState, admin int) modelState {
	a := &s.admins[admin]
	value := s.records[a.next]
	if m.without == 4 {
		value = a.found
	}
	if owner := s.entries[value]; owner != 0 && owner != a.next+1 {
		*a = modelAdmin{} // ErrDuplicate
		return s
	}
	if value != 0 {
		s.entries[value] = a.next + 1
	}
	a.next, a.found = a.next+1, 0
	return s
}

func (m model) successors(s modelState) (next []modelState) {
	for record := range int8(2) {
		for value := range int8(3) {
			next = append(next, m.write(s, record, value, true), m.write(s, record, value, false))
		}
	}
	for admin := range s.admins {
		next = append(next, m.begin(s, admin, building), m.begin(s, admin, dropping), m.proceed(s, admin))
	}
	return next
}

func (s modelState) isRight() bool {
	for value, owner := range s.entries {
		isExact := owner == 0 || s.index.state != "" && s.records[owner-1] == int8(value)
		if !isExact && s.index.state != dropping {
			return false
		}
	}
	for record, value := range s.records {
		if s.index.state == ready && value != 0 && s.entries[value] != int8(record)+1 {
			return false
		}
	}
	return true
}

// explore visits all states. It returns how many of them have a ready index, and the first wrong one.
func (m model) explore() (readyStates int, wrong *modelState) {
	seen, queue := map[modelState]bool{{}: true}, []modelState{{}}
	for ; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if !s.isRight() {
			return readyStates, &s
		}
		if s.index.state == ready {
			readyStates++
		}
		for _, next := range m.successors(s) {
			if !seen[next] {
				seen[next], queue = true, append(queue, next)
			}
		}
	}
	return readyStates, nil
}

func TestModel(t *testing.T) {
	readyStates, wrong := model{}.explore()
	if wrong != nil || readyStates == 0 {
		t.Errorf("%d states have a ready index, and this one is wrong: %+v", readyStates, wrong)
	}
	for rule := 1; rule <= 6; rule++ {
		if _, wrong := (model{without: rule}).explore(); wrong == nil {
			t.Errorf("nothing goes wrong without rule %d", rule)
		}
	}
}
