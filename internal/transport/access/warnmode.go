package access

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

const (
	// warnInterval is the least time between two warnings about the same user, right and namespace.
	warnInterval = time.Minute
	// maxMissing bounds the users, rights and namespaces that are told apart, and maxUsers the users in the metric. Further
	// ones count as one user, otherUsers.
	maxMissing, maxUsers = 4096, 100
	otherUsers           = "other users"
)

// warnMode counts what is let through although it will be refused once access is on, and logs who does it.
type warnMode struct {
	logger  *slog.Logger
	counted *prometheus.CounterVec
	known   sync.Map // of *missing, by missingRight
	count   atomic.Int64
	mu      struct {
		sync.Mutex
		users map[string]bool // in the metric
	}
}

type missingRight struct {
	user, namespace string
	callers         callers
	right           topology.Rights
}

type missing struct {
	counter prometheus.Counter
	// logged is when that was, in nanoseconds since 1970.
	logged atomic.Int64
}

func (l *warnMode) init(logger *slog.Logger) {
	l.logger = logger
	l.counted = prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "kvasir", Subsystem: "access", Name: "would_refuse_total",
		Help: "Calls that were allowed, but will be refused once access is on, by user and missing permission (label right). The value process means that only nodes and orchestrators may make the call.",
	}, []string{"user", "right"})
	l.mu.users = map[string]bool{}
}

// note counts a call that will be refused with err.
func (l *warnMode) note(w Who, n need, u use, err error) {
	m := l.missing(missingRight{clip(w.User), clip(u.namespace), n.callers, n.right})
	m.counter.Inc()
	now := time.Now().UnixNano()
	if last := m.logged.Load(); now-last >= int64(warnInterval) && m.logged.CompareAndSwap(last, now) {
		l.logger.Warn("this call will be refused once access is on", "method", u.method, "user", clip(w.User), "address", w.Address, "reason", kverror.AsError(err).Message)
	}
}

func (l *warnMode) missing(key missingRight) *missing {
	if m, ok := l.known.Load(key); ok {
		return m.(*missing)
	}
	if l.count.Add(1) > maxMissing {
		l.count.Add(-1)
		key = missingRight{user: otherUsers}
	}
	right := "process"
	switch key.callers {
	case withRight:
		right = key.right.String()
	case knownUsers:
		right = "any"
	}
	m, _ := l.known.LoadOrStore(key, &missing{counter: l.counted.WithLabelValues(l.label(key.user), right)})
	return m.(*missing)
}

// label returns the name of a user in the metric.
func (l *warnMode) label(user string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.mu.users[user] && len(l.mu.users) >= maxUsers {
		return otherUsers
	}
	l.mu.users[user] = true
	return user
}
