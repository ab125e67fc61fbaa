package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Caller is a user or process that makes a call or has opened a stream. What it may do always follows from the topology in
// use, so changes hold for open streams at once. It is safe for concurrent use.
type Caller struct {
	guard *Guard
	// peer returns who is at the other end of the connection.
	peer func() secure.Peer
	// shown is who the caller is by a token or password, or the user for whom a process makes the call. Otherwise it is nil,
	// and the certificate counts.
	shown *Who
	// trusted is set if the caller gets in while access is off, because its connection has a certificate or there is no
	// TLS. Unless access is on, such a caller may do everything, as long as the credentials that it has shown are valid.
	trusted bool
	// forwarded is set if a process makes the call for the user.
	forwarded   bool
	certificate [sha256.Size]byte
	// token is the SHA-256 of the caller's token, and password the hash of the password that the caller has shown.
	token    [sha256.Size]byte
	password string
	// badLogin is why the token or password of the caller is not valid, or nil.
	badLogin error

	now atomic.Pointer[authorization]
	// last is the answer to the last request for records. It is never nil.
	last atomic.Pointer[cachedRights]
}

// authorization is what a caller may do by one version of who may do what.
type authorization struct {
	access *topology.Access
	who    Who
	rights *topology.UserRights // nil for a process
	// expires is when the caller's token does, or zero.
	expires time.Time
	// err is why the caller may do nothing at all, or nil.
	err error
}

// cachedRights says which rights of a caller for a namespace can be used without looking at anything else.
type cachedRights struct {
	topology  *topology.Topology
	namespace string
	free      topology.Rights
	// expires is when the caller's token does, or zero.
	expires time.Time
}

// includes reports whether rights include all that are wanted. Nobody has what an unknown operation needs, which is 0.
func includes(rights, wanted topology.Rights) bool { return wanted != 0 && rights&wanted == wanted }

const allRights = topology.OfNamespace | topology.Operate

// identify returns the caller with what a connection shows and what has come with the call.
func (g *Guard) identify(ctx context.Context, peerNow func() secure.Peer, login secure.Login) *Caller {
	peer := peerNow()
	c := &Caller{guard: g, peer: peerNow, trusted: peer.HasCertificate() || !peer.Encrypted, certificate: peer.Certificate}
	c.last.Store(&cachedRights{})
	if login == (secure.Login{}) {
		return c
	}
	t := g.cfg.Topology()
	who, err := c.logIn(ctx, t, peer, login)
	c.shown, c.badLogin = &who, err
	if peer.Process && c.authorization(t).err == nil {
		c.shown = nil // a process stays a process, unless it shows a wrong token or password
	}
	return c
}

// logIn checks a token or password, and returns whose it is. A name that no user has is left out, so that it reaches no log: it is
// often a token or password that was entered in the wrong field.
func (c *Caller) logIn(ctx context.Context, t *topology.Topology, peer secure.Peer, login secure.Login) (Who, error) {
	a, who := accessOf(t), Who{Address: peer.Address, By: ByPassword}
	if login.Token != "" {
		who.By = ByToken
	}
	if !peer.Encrypted && !peer.Process && isOn(t) {
		return who, kverror.Errorf(codes.Unauthenticated, kverror.ReasonBadCredentials,
			"a token or password came in plain text, where others can read it: use TLS, and replace the token or password")
	}
	if login.Token != "" {
		c.token = sha256.Sum256([]byte(login.Token))
		if u, _ := a.ByToken(c.token); u != nil {
			who.User = u.Name
		}
		return who, nil
	}
	if u := a.User(login.User); u != nil {
		who.User, c.password = u.Name, u.PasswordHash
	}
	return who, c.guard.passwords.Check(ctx, peer.Address, login.User, login.Password, c.password)
}

// accessOf returns who may do what. The topology may be nil.
func accessOf(t *topology.Topology) *topology.Access {
	if t == nil {
		return nil
	}
	return t.Access
}

// Who returns who the caller is.
func (c *Caller) Who() Who {
	if c.shown != nil {
		return *c.shown
	}
	return whoOf(c.peer())
}

// authorization returns what the caller may do by a topology.
func (c *Caller) authorization(t *topology.Topology) *authorization {
	a, who := accessOf(t), c.Who()
	if s := c.now.Load(); s != nil && (s.access == a || mutant.On("rights-kept")) && s.who == who && (s.expires.IsZero() || time.Now().Before(s.expires)) {
		return s
	}
	s := &authorization{access: a, who: who}
	s.err = c.authorize(a, s)
	c.now.Store(s)
	return s
}

// authorize completes an authorization, and returns its err.
func (c *Caller) authorize(a *topology.Access, s *authorization) error {
	switch {
	case c.badLogin != nil:
		return c.badLogin
	case a.Revoked(c.certificate):
		return kverror.Errorf(codes.Unauthenticated, kverror.ReasonBadCredentials, "the certificate of %s was revoked: use another one", s.who)
	case s.who.Process:
		return nil
	}
	if !c.forwarded {
		switch s.who.By {
		case ByToken:
			_, token := a.ByToken(c.token)
			if token == nil || token.Expired(time.Now().UnixMilli()) {
				return secure.ErrBadLogin()
			}
			if token.ExpiresMillis != 0 {
				s.expires = time.UnixMilli(token.ExpiresMillis)
			}
		case ByPassword:
			if u := a.User(s.who.User); u == nil || u.PasswordHash != c.password {
				return secure.ErrBadLogin()
			}
		}
	}
	if a.User(s.who.User) == nil {
		return errNotKnown(a, s.who.User)
	}
	s.rights = a.RightsOf(s.who.User)
	return nil
}

// rights returns the caller's rights for a namespace, with those for all namespaces, and Operate.
func (c *Caller) rights(t *topology.Topology, namespace string) topology.Rights {
	s := c.authorization(t)
	switch {
	case s.err != nil:
		return 0
	case s.rights == nil:
		return allRights
	}
	if ns := t.Namespace(orDefault(namespace)); ns != nil {
		return s.rights.In(ns.ID)
	}
	return s.rights.In(0) // the same as for a namespace that exists, if the user has no right to it
}

// allowed returns why the caller may not call a method while access is on, or nil. It has no other effect.
func (c *Caller) allowed(t *topology.Topology, n need, namespace string) error {
	if n.callers == anybody {
		return nil
	}
	s := c.authorization(t)
	switch {
	case s.err != nil:
		return s.err
	case s.rights == nil || n.callers == knownUsers:
		return nil
	case n.callers == onlyProcesses:
		return errNotAProcess(s.who)
	case !includes(c.rights(t, namespace), n.right):
		return errNotAllowed(s.who.User, n.right, namespace)
	}
	return nil
}

// enforced reports whether the caller is refused what it may not do. Otherwise that is only counted.
func (c *Caller) enforced(t *topology.Topology) bool {
	return !c.trusted || isOn(t) || c.hasBadCredentials(t)
}

func isOn(t *topology.Topology) bool { return t != nil && t.Settings.Access == topology.AccessOn }

// hasBadCredentials reports whether the caller has shown a revoked certificate, or a token or password that is not valid. Such a
// caller is refused whatever the setting access is.
func (c *Caller) hasBadCredentials(t *topology.Topology) bool {
	if accessOf(t).Revoked(c.certificate) {
		return true
	}
	if c.shown == nil {
		return false
	}
	err := c.authorization(t).err
	return err != nil && kverror.AsError(err).Reason != kverror.ReasonNotKnown
}

// Free reports whether the caller may do everything by a topology, and nothing of it is noted. It costs nothing, so it can
// be asked for every frame of calls.
func (c *Caller) Free(t *topology.Topology) bool { return c.guard.idle.Load() == t && !c.enforced(t) }

// Begin checks a call of a session by the topology in use. If done is not nil, it must be called with the outcome. An error
// with the reason EPOCH_AHEAD means that the client has a newer topology, by which it may have the right: fetch that topology,
// and try again.
func (c *Caller) Begin(t *topology.Topology, call *kvv1.SessionCall) (done func(error), _ error) {
	method, r, want := operation(call)
	if r == nil {
		return nil, nil
	}
	a := c.last.Load()
	valid := a.topology == t && (a.expires.IsZero() || time.Now().Before(a.expires))
	if valid && includes(a.free, want) && a.namespace == r.GetNamespace() {
		return nil, nil
	}
	return c.begin(t, method, r, want)
}

func (c *Caller) begin(t *topology.Topology, method string, r request, want topology.Rights) (done func(error), _ error) {
	u := use{method, r.GetNamespace(), r}
	if err := c.guard.check(c, t, need{callers: withRight, right: want}, u); err != nil {
		return nil, err
	}
	noted := notedRights(t, u.namespace)
	rights := topology.Rights(allRights)
	if !c.guard.isOff(t) || !c.trusted {
		rights = c.rights(t, u.namespace)
	}
	c.last.Store(&cachedRights{t, u.namespace, rights &^ noted, c.authorization(t).expires})
	if noted&want == 0 {
		return nil, nil
	}
	return func(err error) { c.guard.noteUse(c, u, want, err) }, nil
}

// CatchUp fetches the topology that the client has, if possible.
func (c *Caller) CatchUp(ctx context.Context, call *kvv1.SessionCall) {
	if _, r, _ := operation(call); r != nil && c.guard.cfg.Refresh != nil {
		_ = c.guard.cfg.Refresh(ctx, r.GetEpoch()) // Begin says what is missing
	}
}

type callerKey struct{}

// CallerOf returns the caller of a call or stream that a guard has let through, or nil.
func CallerOf(ctx context.Context) *Caller {
	c, _ := ctx.Value(callerKey{}).(*Caller)
	return c
}

// Update returns what the caller of a context has to get to have the newest topology, given the epoch that it knows: see
// topology.Recent.Update. Callers who are not known by the newest topology get an error, also on a stream that is open.
func Update(ctx context.Context, r *topology.Recent, known uint64, next *topology.Topology) (whole *topologyv1.Topology, delta *topologyv1.TopologyDelta, err error) {
	c := CallerOf(ctx)
	if c == nil {
		whole, delta = r.Update(known, next)
		return whole, delta, nil
	}
	if err := c.guard.check(c, next, need{callers: knownUsers}, use{method: "GetTopology"}); err != nil {
		return nil, nil, err
	}
	whole, delta = r.UpdateFor(c.sees, known, next)
	return whole, delta, nil
}

// Seen returns a topology as the caller of a context may see it.
func Seen(ctx context.Context, t *topology.Topology) *topology.Topology {
	if c := CallerOf(ctx); c != nil {
		return c.sees(t)
	}
	return t
}

// sees returns a topology as the caller may see it. Unless access is on, callers who may be processes get the whole, because
// processes must know who may do what before access is turned on.
func (c *Caller) sees(t *topology.Topology) *topology.Topology {
	switch who := c.Who(); {
	case who.Process:
		return t
	case !c.trusted:
		return t.OnlyFor(who.User)
	case t.Settings.Access != topology.AccessOn && (c.shown != nil || c.peer().User):
		return t.WithoutAccess()
	default:
		return t.SeenBy(who.User)
	}
}

// Reworded returns the message of a refusal as it is for the caller: see topology.Topology.Reworded.
func (c *Caller) Reworded(reason, namespace, message string) string {
	if reason != kverror.ReasonNotConditional && reason != kverror.ReasonFeedOff {
		return message
	}
	return c.sees(c.guard.cfg.Topology()).Reworded(reason, namespace, message)
}

// worded returns the error of a call as it is for the caller.
func (c *Caller) worded(err error) error {
	if e, ok := err.(*kverror.Error); ok && e != nil && e.Code == codes.FailedPrecondition {
		worded := *e
		worded.Message = c.Reworded(e.Reason, e.Details["namespace"], e.Message)
		return &worded
	}
	return err
}

// MaySee reports whether the caller of a context may see what concerns only a user, such as the trace of a request: it is
// that user, or may operate the cluster.
func MaySee(ctx context.Context, user string) bool {
	c := CallerOf(ctx)
	if c == nil {
		return true
	}
	t := c.guard.cfg.Topology()
	return !c.enforced(t) || c.Who().User == user || c.rights(t, "")&topology.Operate != 0
}

// Has reports whether the caller of a context has a right for the namespace with an identifier. It notes nothing.
func Has(ctx context.Context, namespace uint32, right topology.Rights) bool {
	c := CallerOf(ctx)
	if c == nil {
		return true
	}
	t := c.guard.cfg.Topology()
	s := c.authorization(t)
	return !c.enforced(t) || s.err == nil && (s.rights == nil || includes(s.rights.In(namespace), right))
}

func orDefault(namespace string) string { return cmp.Or(namespace, topology.DefaultNamespace) }

// notedRights returns the rights for a namespace whose use is noted.
func notedRights(t *topology.Topology, namespace string) topology.Rights {
	if t == nil {
		return 0
	}
	ns := t.Namespace(orDefault(namespace))
	switch {
	case ns == nil:
		return 0
	case ns.Audit == topology.AuditWrites:
		return topology.Write
	case ns.Audit == topology.AuditAll:
		return topology.Read | topology.Write | topology.Report
	}
	return 0
}

// nameBytes bounds the names in errors, logs and metrics, since clients may send any bytes as the name of a user or a
// namespace.
const nameBytes = 128

// clip returns the beginning of a name, as valid UTF-8: metrics panic without that.
func clip(name string) string {
	if len(name) > nameBytes {
		name = name[:nameBytes] + "…"
	}
	return strings.ToValidUTF8(name, "\uFFFD")
}

// errNeedlessLogin is for a wrong token or password of a client that would get in without any.
func errNeedlessLogin() error {
	return kverror.Errorf(codes.Unauthenticated, kverror.ReasonBadCredentials,
		"the token or password is wrong, and this cluster needs none: remove it from the client, or create it with kvctl user password or kvctl user token add")
}

func errNotKnown(a *topology.Access, user string) error {
	if user == "" {
		return kverror.Errorf(codes.Unauthenticated, kverror.ReasonNotKnown, "the cluster does not know who you are: use a certificate, a token or a password")
	}
	user = clip(user)
	if len(a.Users()) == 0 {
		return kverror.Errorf(codes.Unauthenticated, kverror.ReasonNotKnown,
			"the cluster does not know user %s, and has no users yet: with the certificate of a node, run kvctl user add %[2]s and kvctl user grant %[2]s read,write,report,manage,operate -n '*'", user, parse.ShellWord(user))
	}
	return kverror.Errorf(codes.Unauthenticated, kverror.ReasonNotKnown, "the cluster does not know user %s: an operator can add the user with kvctl user add %s", user, parse.ShellWord(user))
}

func errEpochAhead(have, wanted uint64) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead, "this process has epoch %s and cannot fetch the client's epoch %s", topology.EpochString(have), topology.EpochString(wanted))
}

func errNotAProcess(w Who) error {
	return kverror.Errorf(codes.PermissionDenied, kverror.ReasonNotAllowed,
		"only nodes and orchestrators may do this, and %s is none: if it should be one, issue its certificate with kvctl tls issue node", clip(w.String()))
}

// errNotAllowed is the same whether the namespace exists or not.
func errNotAllowed(user string, want topology.Rights, namespace string) error {
	user, namespace = clip(user), clip(orDefault(namespace))
	does, where := fmt.Sprintf("%s namespace %s", want, namespace), " -n "+parse.ShellWord(namespace)
	switch want {
	case topology.Write:
		does = "write to namespace " + namespace
	case topology.Report:
		does = "make reports on namespace " + namespace
	case topology.Operate:
		does, where, namespace = "operate the cluster", "", ""
	}
	e := kverror.Errorf(codes.PermissionDenied, kverror.ReasonNotAllowed, "user %s may not %s: an operator can allow it with kvctl user grant %s %s%s", user, does, parse.ShellWord(user), want, where)
	e.Details = map[string]string{"user": user, "right": want.String()}
	if namespace != "" {
		e.Details["namespace"] = namespace
	}
	return e
}
