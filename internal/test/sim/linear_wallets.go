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
)

// Clients of the library run transactions with scans, increments and conditions on values. A wallet has a range of holds in one partition,
// and a balance and a note in another one. As with groups, the clients go on to the next wallet after a while.
const (
	walletClients = 3
	walletHolds   = 3
	walletLasts   = 10 * time.Second
	walletBeat    = 500 * time.Millisecond
)

// walletState has "" for a key without a value.
type walletState struct {
	holds   [walletHolds]string
	note    string
	balance int64
}

// walletRequest is what one attempt of a transaction has read, and what it has asked for.
type walletRequest struct {
	// seen has the holds if scans is set, and the note if getsNote is.
	seen            walletState
	scans, getsNote bool
	// name is written to the note with putsNote, and to a hold with putsHold.
	name                            string
	hold                            int
	putsNote, putsHold, deletesHold bool
	// equals, unless it is "", is what the note must be. by is added to the balance, which must stay between 0 and mostBalance.
	equals string
	by     int64
}

const mostBalance = 3

func (s walletState) shows(q walletRequest) bool {
	return (!q.scans || s.holds == q.seen.holds) && (!q.getsNote || s.note == q.seen.note)
}

func (s walletState) meets(q walletRequest) bool {
	return (q.equals == "" || s.note == q.equals) && 0 <= s.balance+q.by && s.balance+q.by <= mostBalance
}

func (s walletState) after(q walletRequest) walletState {
	s.balance += q.by
	if q.putsNote {
		s.note = q.name
	}
	if q.putsHold {
		s.holds[q.hold] = q.name
	}
	if q.deletesHold {
		s.holds[q.hold] = ""
	}
	return s
}

// The verdicts of walletModel are read, done, refused and unknown.
var walletModel = porcupine.Model{
	Init: func() any { return walletState{} },
	Hash: hashState,
	Step: func(state, input, output any) (bool, any) {
		s, q := state.(walletState), input.(walletRequest)
		switch verdict := output.(string); {
		case verdict == "read":
			return s.shows(q), s
		case verdict == "refused":
			return s.shows(q) && !s.meets(q), s
		case !s.shows(q) || !s.meets(q):
			return verdict == "unknown", s
		}
		return true, s.after(q)
	},
}

// wallet has the keys of one.
type wallet struct{ name, holds, note, balance string }

// walletAt returns the wallet of a time. A third of them have all keys in one partition. In a run with shards, the holds of another third
// are spread over the shards.
func (c RunConfig) walletAt(t time.Time) wallet {
	n := t.Unix() / int64(walletLasts.Seconds())
	w := wallet{name: fmt.Sprint("wallet", n), holds: fmt.Sprintf("holds{w%d}", n), note: fmt.Sprintf("note{v%d}", n), balance: fmt.Sprintf("balance{v%d}", n)}
	switch {
	case n%3 == 0:
		w.holds = fmt.Sprintf("holds{v%d}", n)
	case n%3 == 1 && c.Has(Shards):
		w.holds = fmt.Sprintf("holds%d.", n)
	}
	return w
}

func (w wallet) holdKey(i int) []byte { return fmt.Append(nil, w.holds, i) }

// useWallets runs one transaction after the other. The clients begin at the same moments, so that they meet.
func (l *linear) useWallets(rng *rand.Rand, name string) {
	c := l.r.w.Client(client.WithTimeout(opTimeout), client.WithNamespace(linearSpace))
	defer c.Close()
	lastNote := ""
	for n := 0; !l.stop.Load(); n++ {
		time.Sleep(time.Until(time.Now().Truncate(walletBeat).Add(walletBeat)) + time.Duration(rng.ExpFloat64()*float64(3*time.Millisecond)))
		w, q := l.r.cfg.walletAt(time.Now()), drawWalletRequest(rng, l.r.cfg.partitioned())
		q.name = fmt.Sprint(name, ".", n)
		if lastNote != "" && rng.IntN(6) == 0 {
			l.replaceNote(c, w, walletRequest{name: q.name, putsNote: true, equals: lastNote, by: q.by})
		} else {
			l.transactOnWallet(c, rng, w, q)
		}
		if q.putsNote {
			lastNote = q.name
		}
	}
}

// drawWalletRequest mostly draws the two halves of a write skew: one scans the holds and writes the note, the other reads the note and
// writes a hold.
func drawWalletRequest(rng *rand.Rand, mayScan bool) walletRequest {
	q := walletRequest{hold: rng.IntN(walletHolds)}
	switch rng.IntN(8) {
	case 0, 1:
		q.scans, q.putsNote = true, true
	case 2, 3:
		q.getsNote, q.putsHold = true, true
	case 4:
		q.scans, q.getsNote = true, true
	case 5:
		q.scans, q.putsHold = true, true
	case 6:
		q.putsNote, q.putsHold = true, true
	case 7:
		q.putsNote, q.deletesHold = true, true
	}
	if rng.IntN(3) == 0 {
		q.by = []int64{-2, -1, 1, 2}[rng.IntN(4)]
	}
	q.scans = q.scans && mayScan
	return q
}

func (q walletRequest) bounds() client.CallOption { return client.IfBetween(-q.by, mostBalance-q.by) }

func (l *linear) replaceNote(c *client.Client, w wallet, q walletRequest) {
	began := l.events.Add(1)
	_, err := c.Commit(context.Background(), []client.Operation{
		{Key: []byte(w.note), Value: []byte(q.name), If: client.IfEquals([]byte(q.equals))},
		{Key: []byte(w.balance), Increment: true, By: q.by, If: q.bounds()},
	})
	l.noteWallet(w, q, began, verdictOf(err))
}

// transactOnWallet records what each attempt has read, also if the transaction begins again, and what the last one has done.
func (l *linear) transactOnWallet(c *client.Client, rng *rand.Rand, w wallet, q walletRequest) {
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	var began int64
	err := c.Transaction(ctx, func(tx *client.Transaction) (err error) {
		began = l.events.Add(1)
		if q.seen, err = readWallet(ctx, tx, rng, w, q); err != nil {
			return err
		}
		if q.scans || q.getsNote {
			l.noteWallet(w, q, began, "read")
		}
		if q.putsNote {
			tx.Put([]byte(w.note), []byte(q.name))
		}
		if q.putsHold {
			tx.Put(w.holdKey(q.hold), []byte(q.name))
		}
		if q.deletesHold {
			tx.Delete(w.holdKey(q.hold))
		}
		if q.by != 0 {
			tx.Increment([]byte(w.balance), q.by, q.bounds())
		}
		return nil
	})
	l.noteWallet(w, q, began, verdictOf(err))
}

// readWallet scans the holds and gets the note, in either order.
func readWallet(ctx context.Context, tx *client.Transaction, rng *rand.Rand, w wallet, q walletRequest) (seen walletState, _ error) {
	for _, step := range rng.Perm(2) {
		if step == 0 && q.getsNote {
			values, err := tx.GetAll(ctx, []byte(w.note))
			if err != nil {
				return seen, err
			}
			seen.note = string(values[0].Value)
		}
		if step == 1 && q.scans {
			records, err := tx.Scan(ctx, client.Range{Prefix: []byte(w.holds)})
			if err != nil {
				return seen, err
			}
			for _, rec := range records {
				seen.holds[rec.Key[len(rec.Key)-1]-'0'] = string(rec.Value)
			}
		}
	}
	return seen, nil
}

func verdictOf(err error) string {
	switch {
	case err == nil:
		return "done"
	case errors.Is(err, client.ErrOutcomeUnknown):
		return "unknown"
	case errors.Is(err, client.ErrConflict):
		return "refused"
	}
	return "failed"
}

func (l *linear) noteWallet(w wallet, q walletRequest, began int64, verdict string) {
	op := porcupine.Operation{Input: q, Output: verdict, Call: began, Return: l.events.Add(1)}
	l.r.history.Note("%s %s [%d-%d]: %+v -> %s", linearSpace, w.name, op.Call, op.Return, q, verdict)
	if verdict == "unknown" {
		op.Return = math.MaxInt64
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts["wallet "+verdict]++
	if verdict != "failed" {
		l.mu.wallets[w.name] = append(l.mu.wallets[w.name], op)
	}
}
