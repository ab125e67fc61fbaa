package client

import (
	"sync"
	"time"
)

// retryBudget is a token bucket that limits retries and hedges, so that they do not make an overload worse. Each call adds a fifth of a token,
// and each second adds ten. Resending a request costs one token, and one more for every 64 KiB (bytesPerToken).
type retryBudget struct {
	mu     sync.Mutex
	tokens float64
	at     time.Time
}

const (
	budgetMax     = 1000
	budgetPerCall = 0.2
	budgetPerSec  = 10
	bytesPerToken = 64 << 10
)

func (b *retryBudget) fill() { b.tokens, b.at = budgetMax, time.Now() }

func (b *retryBudget) deposit() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tokens = min(budgetMax, b.tokens+budgetPerCall)
}

// allowRetry pays for a retry that sends a number of bytes again. It returns false if there are too few tokens.
func (b *retryBudget) allowRetry(bytes int) bool { return b.withdraw(0, bytes) }

// allowHedge pays for a hedge. Hedges leave half of the budget for retries, since requests fail without those.
func (b *retryBudget) allowHedge(bytes int) bool { return b.withdraw(budgetMax/2, bytes) }

// withdraw pays for a number of bytes if there are enough tokens, and no fewer than least.
func (b *retryBudget) withdraw(least float64, bytes int) bool {
	cost := 1 + float64(bytes)/bytesPerToken
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.tokens = min(budgetMax, b.tokens+now.Sub(b.at).Seconds()*budgetPerSec)
	b.at = now
	if b.tokens < max(least, cost) {
		return false
	}
	b.tokens -= cost
	return true
}
