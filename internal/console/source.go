package console

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

const (
	// askTimeout bounds one round of questions.
	askTimeout = 8 * time.Second
	// overdue is how long a round may be under way while pages show the answer before it. While orchestrators drop packets, a round takes 4 s.
	overdue = 6 * time.Second
	// refusalCacheTTL is how long a refusal is kept. The cluster logs and counts each one.
	refusalCacheTTL = 30 * time.Second
)

var errNoAnswer = errors.New("the cluster has not answered yet")

// source is an answer of the cluster that all viewers share. It is asked for when a page needs it and the last one is too old,
// so nothing runs while nobody looks.
type source[T any] struct {
	// every is how long an answer is used. An answer that has taken long is used slowFactor times as long, if that is more.
	every      time.Duration
	slowFactor time.Duration
	ask        func(context.Context) (T, error)

	mu struct {
		sync.Mutex
		value T
		err   error
		// due is when the next round may begin. During a round, asking is not nil; it is closed at its end.
		due    time.Time
		asking chan struct{}
	}
}

// get returns a recent answer. It waits for a new one until ctx ends. An old answer is never passed off as the present state.
func (s *source[T]) get(ctx context.Context) (value T, _ error) {
	s.mu.Lock()
	if s.mu.asking == nil && !time.Now().Before(s.mu.due) {
		s.mu.asking = make(chan struct{})
		go s.refresh()
	}
	asking := s.mu.asking
	s.mu.Unlock()
	if asking != nil {
		select {
		case <-asking:
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.asking != nil && time.Since(s.mu.due) > overdue {
		return value, errNoAnswer
	}
	return s.mu.value, s.mu.err
}

// refresh asks once. It does not end with the request that began it, because other viewers wait for it.
func (s *source[T]) refresh() {
	ctx, cancel := context.WithTimeout(context.Background(), askTimeout)
	defer cancel()
	began := time.Now()
	value, err := s.ask(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	// Pages ask at whole seconds. An answer that is due a moment after that would wait for the next one.
	s.mu.due = began.Add(max(s.every, s.slowFactor*time.Since(began))).Truncate(tick)
	if now := time.Now(); s.mu.due.Before(now) {
		s.mu.due = now
	}
	if err != nil && kverror.AsError(err).Refused() {
		s.mu.due = began.Add(refusalCacheTTL)
	}
	s.mu.value, s.mu.err = value, err
	close(s.mu.asking)
	s.mu.asking = nil
}
