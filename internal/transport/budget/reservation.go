package budget

import (
	"context"
	"time"
)

// Reservation is the part of an account that is for one thing, such as a buffer or a transaction. A size up to SmallBytes is not counted, so
// small requests take no lock. One goroutine at a time may use it.
type Reservation struct {
	account *Account
	counted int
}

// Reserve returns an empty reservation.
func (a *Account) Reserve() Reservation { return Reservation{account: a} }

// Bytes returns how much is counted.
func (r *Reservation) Bytes() int { return r.counted }

// Resize sets the size. To grow, it waits as Account.Take does, for at most Patience.
func (r *Reservation) Resize(ctx context.Context, bytes int) error {
	return r.ResizeWithin(ctx, bytes, Patience)
}

// ResizeWithin is Resize for a request that has used up some of its patience.
func (r *Reservation) ResizeWithin(ctx context.Context, bytes int, patience time.Duration) (err error) {
	r.resize(bytes, func(more int) bool {
		err = r.account.Take(ctx, more, max(patience, time.Nanosecond))
		return err == nil
	})
	return err
}

// Try is Resize by Account.Try.
func (r *Reservation) Try(bytes int) bool { return r.resize(bytes, r.account.Try) }

// TrySpare is Resize by Account.TrySpare.
func (r *Reservation) TrySpare(bytes int) bool { return r.resize(bytes, r.account.TrySpare) }

// Shrink lowers the size to at most bytes.
func (r *Reservation) Shrink(bytes int) { r.resize(min(bytes, r.counted), nil) }

func (r *Reservation) resize(bytes int, take func(more int) bool) bool {
	if bytes <= SmallBytes {
		bytes = 0
	}
	if bytes > r.counted && !take(bytes-r.counted) {
		return false
	}
	if bytes < r.counted {
		r.account.Release(r.counted - bytes)
	}
	r.counted = bytes
	return true
}
