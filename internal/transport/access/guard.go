package access

import (
	"context"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Config is the configuration of a guard.
type Config struct {
	// Topology returns the topology in use, or nil if there is none yet.
	Topology func() *topology.Topology
	// Refresh fetches a topology of at least this epoch. It is nil where there is nobody to ask.
	Refresh func(ctx context.Context, epoch uint64) error
	// Security secures the server's connections. It is told whether access is on. May be nil.
	Security *secure.TLS
	Logger   *slog.Logger
	// Metrics registers the guard's metrics.
	Metrics prometheus.Registerer
	// Audit gets what is worth noting. May be nil.
	Audit Auditor
}

// Guard checks every call that comes to a server: Unary and Stream are the first of its interceptors. Follow must be called
// with each new topology.
type Guard struct {
	cfg       Config
	passwords *secure.Passwords
	// idle is the topology in use if nothing is checked and nothing noted by it, else nil.
	idle     atomic.Pointer[topology.Topology]
	refusals secure.Repeats
	refused  *prometheus.CounterVec
	warnMode warnMode
	mu       struct {
		sync.Mutex
		followed *topology.Topology
		streams  map[*openStream]struct{}
		// visitors are the callers that Enter has let in, by the contexts of their connections.
		visitors map[context.Context]*Caller
		recent   map[loginSource]recentLogin
	}
}

// New returns a guard.
func New(cfg Config) *Guard {
	g := &Guard{cfg: cfg, passwords: secure.NewPasswords(), refused: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "kvasir", Subsystem: "access", Name: "refused_total", Help: "Calls that access control refused, by reason.",
	}, []string{"reason"})}
	g.warnMode.init(cfg.Logger)
	g.mu.streams, g.mu.visitors = map[*openStream]struct{}{}, map[context.Context]*Caller{}
	g.mu.recent = map[loginSource]recentLogin{}
	cfg.Metrics.MustRegister(g.refused, g.warnMode.counted, newExpiryMetric(g))
	g.Follow(cfg.Topology())
	return g
}

func (g *Guard) isOff(t *topology.Topology) bool {
	return t == nil || t.Settings.Access == topology.AccessOff
}

// Follow makes a new topology hold for connections and for streams that are open. Calls are checked by the topology in use
// even before that.
func (g *Guard) Follow(t *topology.Topology) {
	if t == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	last := g.mu.followed
	g.mu.followed = t
	if !g.isOff(t) || audits(t) {
		g.idle.Store(nil)
	} else {
		g.idle.Store(t)
	}
	if last != nil && last.Access == t.Access && last.Settings.Access == t.Settings.Access {
		return
	}
	if g.cfg.Security != nil {
		g.cfg.Security.CheckAccess(topologyv1.AccessMode(t.Settings.Access))
		g.cfg.Security.Refuse(t.Access.Revoked)
	}
	for s := range g.mu.streams {
		s.recheck(t)
	}
}

// audits reports whether any namespace wants requests for its records noted.
func audits(t *topology.Topology) bool {
	return slices.ContainsFunc(t.Namespaces, func(ns topology.Namespace) bool { return ns.Audit != topology.AuditOff })
}

// use is a use of a right.
type use struct {
	method, namespace string
	// request is the message, or nil.
	request any
}

// epoch returns the epoch that the client knows, or 0.
func (u use) epoch() uint64 {
	if r, ok := u.request.(request); ok {
		return r.GetEpoch()
	}
	return 0
}

// check returns why a call is refused, or nil. It notes refusals.
func (g *Guard) check(c *Caller, t *topology.Topology, n need, u use) error {
	if g.isOff(t) && !c.enforced(t) {
		return nil
	}
	err := c.allowed(t, n, u.namespace)
	switch {
	case err == nil:
		return nil
	case !c.enforced(t):
		g.warnMode.note(c.Who(), n, u, err)
		return nil
	case t != nil && u.epoch() > t.Epoch:
		return errEpochAhead(t.Epoch, u.epoch())
	case c.trusted && !isOn(t) && kverror.AsError(err).Message == kverror.AsError(secure.ErrBadLogin()).Message:
		err = errNeedlessLogin()
	}
	g.refuse(c, n, u, err)
	return err
}

// refuse notes a refusal.
func (g *Guard) refuse(c *Caller, n need, u use, err error) {
	e, who := kverror.AsError(err), c.Who()
	g.refused.WithLabelValues(e.Reason).Inc()
	if repeated, ok := g.refusals.Due(e.Message, time.Now()); ok {
		g.cfg.Logger.Warn("refused a call", "method", u.method, "user", clip(who.User), "address", who.Address, "reason", e.Message, "repeated", repeated)
	}
	kind := Refusal
	if e.Reason == kverror.ReasonBadCredentials {
		kind = Login
	}
	g.note(Event{Kind: kind, Who: who, Method: u.method, Namespace: u.namespace, Right: rightName(n), Request: u.request, Err: err})
}

func (g *Guard) note(e Event) {
	if g.cfg.Audit != nil {
		g.cfg.Audit.Note(e)
	}
}

func (g *Guard) noteUse(c *Caller, u use, want topology.Rights, err error) {
	g.note(Event{Kind: Use, Who: c.Who(), Method: u.method, Namespace: orDefault(u.namespace), Right: want.String(), Request: u.request, Err: err})
}

// rightName names what a method needs.
func rightName(n need) string {
	if n.callers != withRight {
		return ""
	}
	return n.right.String()
}

// Metadata of requests that a process forwards for a user. Only processes are believed.
const (
	mdUser    = "kvasir-user-bin"
	mdAddress = "kvasir-user-address"
	mdBy      = "kvasir-user-by"
	mdProcess = "kvasir-user-is-process"
)

// isForwarded reports whether nodes and orchestrators forward the requests of a method to the orchestrators' leader.
func isForwarded(method string) bool {
	return strings.HasPrefix(method, "/"+adminv1.ControlService_ServiceDesc.ServiceName+"/")
}

// withForwardedCaller adds who makes a call to what is sent with the context.
func withForwardedCaller(ctx context.Context, w Who) context.Context {
	pairs := []string{mdUser, w.User, mdAddress, w.Address, mdBy, w.By}
	if w.Process {
		pairs = append(pairs, mdProcess, "yes")
	}
	return metadata.AppendToOutgoingContext(ctx, pairs...)
}

// caller returns the caller of a method.
func (g *Guard) caller(ctx context.Context, method string) *Caller {
	c := g.identify(ctx, func() secure.Peer { return rpc.PeerOf(ctx) }, secure.LoginOf(ctx))
	md, _ := metadata.FromIncomingContext(ctx)
	if user := md.Get(mdUser); c.Who().Process && isForwarded(method) && len(user) > 0 {
		first := func(key string) string {
			if v := md.Get(key); len(v) > 0 {
				return v[0]
			}
			return ""
		}
		c.shown = &Who{User: user[0], Process: first(mdProcess) != "", Address: first(mdAddress), By: first(mdBy)}
		c.forwarded = true
	}
	return c
}

// Unary is an interceptor of the server.
func (g *Guard) Unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	t := g.cfg.Topology()
	n, passesOn := needs[info.FullMethod], isForwarded(info.FullMethod)
	n.right |= furtherRights(request)
	if idle := g.idle.Load(); idle != nil && idle == t && !passesOn && !n.changes {
		p := rpc.PeerOf(ctx)
		certified := p.HasCertificate() && !t.Access.Revoked(p.Certificate) && (p.Process || !p.ExpiresSoon(time.Now()))
		if (certified || !p.Encrypted) && secure.LoginOf(ctx) == (secure.Login{}) {
			return next(ctx, request)
		}
	}
	c := g.caller(ctx, info.FullMethod)
	u := use{path.Base(info.FullMethod), n.namespaceIn(request), request}
	if own, err := c.changesOwnLogin(t, request); own {
		n.callers = knownUsers
	} else if err != nil && c.enforced(t) && !includes(c.rights(t, ""), topology.Operate) {
		g.refuse(c, n, u, err)
		return nil, err
	}
	err := g.check(c, t, n, u)
	if err != nil && kverror.AsError(err).Reason == kverror.ReasonEpochAhead && g.cfg.Refresh != nil {
		_ = g.cfg.Refresh(ctx, u.epoch()) // the next check says what is missing
		t = g.cfg.Topology()
		err = g.check(c, t, n, u)
	}
	if err != nil {
		return nil, err
	}
	g.noteLogin(ctx, c, t)
	ctx = context.WithValue(ctx, callerKey{}, c)
	if passesOn {
		ctx = withForwardedCaller(ctx, c.Who())
	}
	response, err := next(ctx, request)
	if now := g.cfg.Topology(); err == nil && n.right == topology.Operate && !n.changes && now != t { // it may have waited for a change
		if err = g.check(c, now, n, u); err != nil {
			response = nil
		}
	}
	switch {
	case n.changes && !c.forwarded && !isDryRun(request):
		g.note(Event{Kind: Change, Who: c.Who(), Method: u.method, Namespace: u.namespace, Right: rightName(n), Request: request, Err: err})
	case notedRights(t, u.namespace)&n.right != 0:
		g.noteUse(c, u, n.right, err)
	}
	return response, c.worded(err)
}

func isDryRun(request any) bool {
	r, ok := request.(interface{ GetDryRun() bool })
	return ok && r.GetDryRun()
}

// noteLogin notes the first call of a user on a connection.
func (g *Guard) noteLogin(ctx context.Context, c *Caller, t *topology.Topology) {
	g.rememberLogin(c, t)
	if who := c.Who(); who.User != "" && !who.Process && !c.forwarded && !g.isOff(t) && rpc.FirstOn(ctx, who.User) {
		g.note(Event{Kind: Login, Who: who})
	}
}
