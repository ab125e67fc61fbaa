package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/table"
)

// Hold is money that is set aside for a payment. Each hold has a timer: a key that expires, and whose value is a note for the customer. The
// hold itself does not expire, because its release needs the amount.
type Hold struct {
	Account string `json:"account"`
	ID      string `json:"id"`
	Cents   int64  `json:"cents"`
}

var holdSchema = table.Schema[Hold]{Name: "hold", Key: func(h Hold) table.Key { return table.Key{h.Account, h.ID} }}

const (
	holdLasts = time.Hour
	// maxHeldCents bounds the sum of the holds of an account.
	maxHeldCents = 100_000
	timerPrefix  = "timer#"
	// positionKey has the token at which the watch of the timers continues.
	positionKey = "position"
)

var errTooMuchHeld = errors.New("the holds of the account would exceed their limit")

func timerKey(account, id string) []byte { return []byte(timerPrefix + account + "#" + id) }

// PlaceHold sets money aside for an hour. If another hold of the account appears before the commit, the transaction begins again and counts it.
func (s *Service) PlaceHold(ctx context.Context, h Hold) error {
	if err := errors.Join(checkIDs(h.Account, h.ID), checkAmount(h.Cents)); err != nil {
		return err
	}
	return s.transact(ctx, func(tx *client.Transaction) error {
		holds := s.holds.In(tx)
		others, err := holds.List(ctx, table.Query{Match: table.Key{h.Account}})
		if err != nil {
			return err
		}
		left := int64(maxHeldCents)
		for _, other := range others {
			left -= other.Cents
		}
		if h.Cents > left {
			return errTooMuchHeld
		}
		withdraw(tx, h.Account, h.Cents)
		tx.Put(timerKey(h.Account, h.ID), nil, client.TTL(holdLasts))
		return holds.Insert(ctx, h)
	})
}

// AddNote appends a line to the note of a hold. Update keeps the expiry, so the hold ends when it would have.
func (s *Service) AddNote(ctx context.Context, account, id, line string) error {
	_, err := s.db.Update(ctx, timerKey(account, id), func(note []byte) ([]byte, error) {
		if note == nil {
			return nil, fmt.Errorf("hold %s: %w", id, client.ErrNotFound)
		}
		return fmt.Appendln(note, line), nil
	})
	return err
}

// Capture pays the money of a hold to a merchant, unless the hold has expired.
func (s *Service) Capture(ctx context.Context, account, id, merchant string) error {
	if err := s.checkAccount(ctx, merchant); err != nil {
		return err
	}
	return s.transact(ctx, func(tx *client.Transaction) error {
		if _, err := tx.Get(ctx, timerKey(account, id)); err != nil {
			return fmt.Errorf("hold %s: %w", id, err)
		}
		tx.Delete(timerKey(account, id))
		h, err := s.takeHold(ctx, tx, account, id)
		if err != nil {
			return err
		}
		return s.deposit(ctx, tx, Payment{ID: account + "/" + id, From: account, To: merchant, Cents: h.Cents})
	})
}

func (s *Service) takeHold(ctx context.Context, tx *client.Transaction, account, id string) (Hold, error) {
	holds := s.holds.In(tx)
	h, err := holds.Get(ctx, account, id)
	if err != nil {
		return h, err
	}
	return h, holds.Delete(ctx, account, id)
}

// ReleaseExpired returns the money of holds whose timers expire, until ctx ends. It continues where the last call has stopped.
func (s *Service) ReleaseExpired(ctx context.Context, opts ...client.CallOption) error {
	position, err := s.db.Get(ctx, []byte(positionKey))
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return err
	}
	opts = append(opts, client.Expiries(), client.From(position.Value), client.FromStart())
	for change, err := range s.db.Watch(ctx, client.Range{Prefix: []byte(timerPrefix)}, opts...) {
		switch {
		case err != nil:
		case change.Kind == client.Expired:
			account, id, _ := strings.Cut(strings.TrimPrefix(string(change.Key), timerPrefix), "#")
			err = s.release(ctx, account, id)
		case change.Kind == client.Listed: // this is the first call, or the feed no longer reaches back to the last one
			err = s.releaseAll(ctx)
		case change.Kind == client.Watermark:
			_, err = s.db.Put(ctx, []byte(positionKey), change.Token)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// release returns the money of a hold that has no timer. An expiry may be delivered twice, so the hold may be gone, or be a new one.
func (s *Service) release(ctx context.Context, account, id string) error {
	err := s.transact(ctx, func(tx *client.Transaction) error {
		if _, err := tx.Get(ctx, timerKey(account, id)); !errors.Is(err, client.ErrNotFound) {
			return err
		}
		h, err := s.takeHold(ctx, tx, account, id)
		if err == nil {
			tx.Increment(balanceKey(account), h.Cents)
		}
		return err
	})
	if errors.Is(err, client.ErrNotFound) {
		return nil
	}
	return err
}

func (s *Service) releaseAll(ctx context.Context) error {
	for token := ""; ; {
		holds, next, err := s.holds.Page(ctx, table.Query{}, token)
		if err != nil {
			return err
		}
		for _, h := range holds {
			if err := s.release(ctx, h.Account, h.ID); err != nil {
				return err
			}
		}
		if next == "" {
			return nil
		}
		token = next
	}
}
