package access_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	on   = topologyv1.AccessMode_ACCESS_MODE_ON
	warn = topologyv1.AccessMode_ACCESS_MODE_WARN
	off  = topologyv1.AccessMode_ACCESS_MODE_UNSPECIFIED
)

// cluster is a topology that changes, with a guard for it.
type cluster struct {
	t     testing.TB
	pb    *topologyv1.Topology
	now   atomic.Pointer[topology.Topology]
	guard *access.Guard
	notes notes
	reg   *prometheus.Registry
}

// notes is an access.Auditor.
type notes struct {
	mu  sync.Mutex
	all []access.Event
}

func (n *notes) Note(e access.Event) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = append(n.all, e)
}

// of returns how many events of a kind were noted.
func (n *notes) of(k access.EventKind) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.all {
		if e.Kind == k {
			count++
		}
	}
	return count
}

func grants(namespace uint32, rights ...topologyv1.Right) []*topologyv1.Grant {
	return []*topologyv1.Grant{{Namespace: namespace, Rights: rights}}
}

// newCluster has the namespaces default, shop and payroll, and a user for each right.
func newCluster(t testing.TB, mode topologyv1.AccessMode) *cluster {
	t.Helper()
	settings := topology.DefaultSettings().Proto()
	settings.Access = mode
	c := &cluster{t: t, reg: prometheus.NewRegistry(), pb: &topologyv1.Topology{
		ClusterId: "c", Vnodes: 2, Settings: settings, Nodes: []*topologyv1.Node{{Incarnation: 1, Name: "n"}},
		Access: &topologyv1.Access{Version: 1, Users: []*topologyv1.User{
			{Name: "manager", Grants: grants(2, topologyv1.Right_RIGHT_MANAGE)},
			{Name: "nothing"},
			{Name: "operator", Grants: grants(0, topologyv1.Right_RIGHT_OPERATE), PasswordHash: secure.HashPassword("right")},
			{Name: "reader", Grants: grants(2, topologyv1.Right_RIGHT_READ), Tokens: []*topologyv1.Token{token("t1", 0)}},
			{Name: "writer", Grants: grants(0, topologyv1.Right_RIGHT_WRITE)},
		}},
	}}
	for i, name := range []string{topology.DefaultNamespace, "shop", "payroll"} {
		ns := topology.FoundingNamespace(1).Proto()
		ns.Id, ns.Name = uint32(i+1), name
		c.pb.Namespaces = append(c.pb.Namespaces, ns)
	}
	c.publish()
	c.guard = access.New(access.Config{Topology: c.now.Load, Logger: slog.New(slog.DiscardHandler), Metrics: c.reg, Audit: &c.notes})
	return c
}

// publish makes pb the topology in use.
func (c *cluster) publish() {
	c.t.Helper()
	c.pb.Epoch++
	top, err := topology.FromProto(c.pb)
	if err != nil {
		c.t.Fatal(err)
	}
	c.now.Store(top)
	if c.guard != nil {
		c.guard.Follow(top)
	}
}

func token(secret string, expires time.Duration) *topologyv1.Token {
	sum := sha256.Sum256([]byte(secret))
	t := &topologyv1.Token{Id: secret, Hash: sum[:]}
	if expires != 0 {
		t.ExpiresMs = uint64(time.Now().Add(expires).UnixMilli())
	}
	return t
}

func (c *cluster) user(name string) *topologyv1.User {
	i := slices.IndexFunc(c.pb.Access.Users, func(u *topologyv1.User) bool { return u.Name == name })
	return c.pb.Access.Users[i]
}

// certified is a peer with a certificate of its own.
func certified(name string) secure.Peer {
	return secure.Peer{Address: "10.0.0.9:1", Name: name, Encrypted: true, Certificate: sha256.Sum256([]byte(name))}
}

func (c *cluster) identify(p secure.Peer, l secure.Login) *access.Caller {
	return c.guard.Identify(c.t.Context(), p, l)
}

func reasonOf(err error) string {
	if err == nil {
		return ""
	}
	return kverror.AsError(err).Reason
}

func TestRights(t *testing.T) {
	c := newCluster(t, on)
	for _, tc := range []struct {
		user, namespace string
		want            topology.Rights
		reason          string
	}{
		{"reader", "shop", topology.Read, ""},
		{"reader", "shop", topology.Write, kverror.ReasonNotAllowed},
		{"reader", "payroll", topology.Read, kverror.ReasonNotAllowed},
		{"reader", "", topology.Read, kverror.ReasonNotAllowed},
		{"reader", "", topology.Operate, kverror.ReasonNotAllowed},
		{"writer", "shop", topology.Write, ""},
		{"writer", "", topology.Write, ""},
		{"writer", "made later", topology.Write, ""},
		{"writer", "shop", topology.Report, kverror.ReasonNotAllowed},
		{"manager", "shop", topology.Manage, ""},
		{"operator", "", topology.Operate, ""},
		{"operator", "shop", topology.Read, kverror.ReasonNotAllowed},
		{"nothing", "shop", topology.Read, kverror.ReasonNotAllowed},
		{"stranger", "shop", topology.Read, kverror.ReasonNotKnown},
		{"", "shop", topology.Read, kverror.ReasonNotKnown},
	} {
		p := certified(tc.user)
		if tc.user == "" {
			p.Certificate = [32]byte{}
		}
		if err := c.identify(p, secure.Login{}).May(c.now.Load(), tc.namespace, tc.want); reasonOf(err) != tc.reason {
			t.Errorf("%q may %s in %q: %v, want the reason %q", tc.user, tc.want, tc.namespace, err, tc.reason)
		}
	}
	process := certified("node1")
	process.Process = true
	if err := c.identify(process, secure.Login{}).May(c.now.Load(), "", topology.Operate); err != nil {
		t.Errorf("a process: %v", err)
	}
}

// Names that are no text, or are cut in the middle of a character, do no harm while refusals are only counted.
func TestAnyBytesAsNames(t *testing.T) {
	c := newCluster(t, warn)
	for _, user := range []string{"\xff", "x" + strings.Repeat("ä", 100), "x; y"} {
		if err := c.identify(certified(user), secure.Login{}).May(c.now.Load(), "shop", topology.Write); err != nil {
			t.Errorf("user %q: %v", user, err)
		}
	}
}

// A refusal does not tell whether a namespace exists.
func TestRefusalsGiveNothingAway(t *testing.T) {
	c := newCluster(t, on)
	reader := c.identify(certified("reader"), secure.Login{})
	there, missing := reader.May(c.now.Load(), "payroll", topology.Read), reader.May(c.now.Load(), "pay-roll", topology.Read)
	want := "user reader may not read namespace payroll: an operator can allow it with kvctl user grant reader read -n payroll"
	if there.Error() != want {
		t.Errorf("got %q, want %q", there, want)
	}
	if strings.ReplaceAll(missing.Error(), "pay-roll", "payroll") != want {
		t.Errorf("a namespace that does not exist: %q", missing)
	}
	if long := reader.May(c.now.Load(), strings.Repeat("x", 1<<20), topology.Read); len(long.Error()) > 1000 {
		t.Errorf("the error has %d bytes", len(long.Error()))
	}
}

func TestCredentials(t *testing.T) {
	c := newCluster(t, on)
	c.user("reader").Tokens = append(c.user("reader").Tokens, token("old", -time.Minute), token("young", time.Hour))
	revoked := certified("writer")
	c.pb.Access.Revoked = []*topologyv1.RevokedCertificate{{Fingerprint: revoked.Certificate[:], Name: "writer"}}
	c.publish()
	bare := secure.Peer{Address: "10.0.0.9:1", Encrypted: true}
	plain := secure.Peer{Address: "10.0.0.9:1"}
	var words []string // of what is wrong with a token or password
	for _, tc := range []struct {
		name   string
		peer   secure.Peer
		login  secure.Login
		user   string
		reason string
	}{
		{"a token", bare, secure.Login{Token: "t1"}, "reader", ""},
		{"one that expires later", bare, secure.Login{Token: "young"}, "reader", ""},
		{"one that has expired", bare, secure.Login{Token: "old"}, "reader", kverror.ReasonBadCredentials},
		{"a wrong one", bare, secure.Login{Token: "t"}, "", kverror.ReasonBadCredentials},
		{"a password", bare, secure.Login{User: "operator", Password: "right"}, "operator", ""},
		{"a wrong password", bare, secure.Login{User: "operator", Password: "wrong"}, "operator", kverror.ReasonBadCredentials},
		{"a user without a password", bare, secure.Login{User: "reader"}, "reader", kverror.ReasonBadCredentials},
		{"a user who does not exist", bare, secure.Login{User: "x", Password: "right"}, "", kverror.ReasonBadCredentials},
		{"a token in plain text", plain, secure.Login{Token: "t1"}, "", kverror.ReasonBadCredentials},
		{"a certificate", certified("writer2"), secure.Login{}, "writer2", kverror.ReasonNotKnown},
		{"a revoked one", revoked, secure.Login{}, "writer", kverror.ReasonBadCredentials},
		{"a revoked one with a token", revoked, secure.Login{Token: "t1"}, "reader", kverror.ReasonBadCredentials},
		{"a token beside a certificate", certified("stranger"), secure.Login{Token: "t1"}, "reader", ""},
		{"nothing", bare, secure.Login{}, "", kverror.ReasonNotKnown},
	} {
		caller := c.identify(tc.peer, tc.login)
		err := caller.May(c.now.Load(), "", topology.Operate)
		if tc.reason == "" && reasonOf(err) == kverror.ReasonNotAllowed {
			err = nil // the user is known
		}
		if caller.Who().User != tc.user || reasonOf(err) != tc.reason {
			t.Errorf("%s: %s, %v; want user %q and the reason %q", tc.name, caller.Who(), err, tc.user, tc.reason)
		}
		if tc.peer == bare && reasonOf(err) == kverror.ReasonBadCredentials {
			words = append(words, err.Error())
		}
	}
	if slices.Sort(words); len(slices.Compact(words)) != 1 {
		t.Errorf("the errors tell what is wrong: %q", words)
	}
}

// Unless access is on, nothing is refused for lack of a permission. What would be refused is counted.
func TestLenience(t *testing.T) {
	for _, mode := range []topologyv1.AccessMode{off, warn} {
		c := newCluster(t, mode)
		bare := secure.Peer{Address: "10.0.0.9:1", Encrypted: true}
		for _, p := range []secure.Peer{certified("stranger"), certified("reader"), {Address: "10.0.0.9:1"}} {
			for _, l := range []secure.Login{{}, {Token: "t1"}} {
				caller := c.identify(p, l)
				if err := caller.May(c.now.Load(), "payroll", topology.Write); err != nil {
					t.Errorf("%s: %s is refused: %v", mode, caller.Who(), err)
				}
				if got := caller.Free(c.now.Load()); got != (mode == off) {
					t.Errorf("%s: %s is free of checks: %v", mode, caller.Who(), got)
				}
			}
		}
		// Without a certificate, nobody gets in while access is off. Tokens do not give more than they are for.
		if err := c.identify(bare, secure.Login{Token: "t1"}).May(c.now.Load(), "payroll", topology.Read); reasonOf(err) != kverror.ReasonNotAllowed {
			t.Errorf("%s: a token lets through: %v", mode, err)
		}
		counted := 0.0
		families, err := c.reg.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			if f.GetName() == "kvasir_access_would_refuse_total" {
				for _, m := range f.GetMetric() {
					counted += m.GetCounter().GetValue()
				}
			}
		}
		if want := map[topologyv1.AccessMode]float64{off: 0, warn: 6}[mode]; counted != want {
			t.Errorf("%s: %g calls would be refused, want %g", mode, counted, want)
		}
	}
}

// Nobody but processes gets the hashes of tokens and passwords. While access is not on, that includes those whose certificates
// do not say whose they are.
func TestWhoSeesWhat(t *testing.T) {
	process, user := certified("reader"), certified("reader")
	process.Process, user.User = true, true
	bare := secure.Peer{Address: "10.0.0.9:1", Encrypted: true}
	for _, tc := range []struct {
		name   string
		peer   secure.Peer
		login  secure.Login
		mode   topologyv1.AccessMode
		hashes bool
		all    bool // namespaces
	}{
		{"a process", process, secure.Login{}, on, true, true},
		{"a user", user, secure.Login{}, on, false, false},
		{"a user", user, secure.Login{}, warn, false, true},
		{"a user", user, secure.Login{}, off, false, true},
		{"an old certificate", certified("reader"), secure.Login{}, on, false, false},
		{"an old certificate", certified("reader"), secure.Login{}, warn, true, true},
		{"a token", bare, secure.Login{Token: "t1"}, on, false, false},
		{"a token", bare, secure.Login{Token: "t1"}, warn, false, false},
		{"an operator", certified("operator"), secure.Login{}, on, false, true},
	} {
		c := newCluster(t, tc.mode)
		seen := c.identify(tc.peer, tc.login).Sees(c.now.Load())
		if hashes, all := seen.Access != nil, seen.Namespace("payroll") != nil; hashes != tc.hashes || all != tc.all || seen.Namespace("shop") == nil {
			t.Errorf("%s, %s: hashes %v, all namespaces %v", tc.name, tc.mode, hashes, all)
		}
	}
}

// service has a session that answers each call with whether it is allowed.
type service struct {
	kvv1.UnimplementedKVServiceServer
	adminv1.UnimplementedControlServiceServer
	now func() *topology.Topology
	who chan access.Who
	out chan metadata.MD
	// waits is called while ListChanges waits for a change.
	waits func()
}

func (s *service) Session(stream grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) error {
	caller := access.CallerOf(stream.Context())
	if err := stream.SendHeader(nil); err != nil {
		return err
	}
	received := make(chan *kvv1.SessionRequest)
	go func() {
		for {
			frame, err := stream.Recv()
			if err != nil {
				return
			}
			received <- frame
		}
	}()
	for {
		select {
		case <-stream.Context().Done():
			return stream.Context().Err()
		case frame := <-received:
			reply := &kvv1.SessionReply{}
			if _, err := caller.Begin(s.now(), frame.GetCalls()[0]); err != nil {
				reply.Error = kverror.AsError(err).Proto()
			}
			if err := stream.Send(&kvv1.SessionResponse{Replies: []*kvv1.SessionReply{reply}}); err != nil {
				return err
			}
		}
	}
}

func (s *service) Put(ctx context.Context, _ *kvv1.PutRequest) (*kvv1.PutResponse, error) {
	return &kvv1.PutResponse{}, nil
}

func (s *service) ListChanges(context.Context, *adminv1.ListChangesRequest) (*adminv1.ListChangesResponse, error) {
	s.waits()
	return &adminv1.ListChangesResponse{}, nil
}

func (s *service) DropNamespace(ctx context.Context, _ *adminv1.DropNamespaceRequest) (*adminv1.DropNamespaceResponse, error) {
	s.who <- access.From(ctx)
	md, _ := metadata.FromOutgoingContext(ctx)
	s.out <- md
	return &adminv1.DropNamespaceResponse{}, nil
}

// serve serves with the guard, without TLS. Every client is the user or process that who names.
func (c *cluster) serve(who func() (string, bool)) (*grpc.ClientConn, *service) {
	transport := rpc.Transport{Dial: rpc.NetDialer, Identify: func(net.Conn) (string, bool) { return who() }}
	return c.serveOver(transport, transport)
}

func (c *cluster) serveOver(server, client rpc.Transport) (*grpc.ClientConn, *service) {
	c.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	srv := server.NewServer(grpc.ChainUnaryInterceptor(c.guard.Unary), grpc.ChainStreamInterceptor(c.guard.Stream))
	s := &service{now: c.now.Load, who: make(chan access.Who, 1), out: make(chan metadata.MD, 1)}
	kvv1.RegisterKVServiceServer(srv, s)
	adminv1.RegisterControlServiceServer(srv, s)
	adminv1.RegisterAccessServiceServer(srv, c.guard.Service())
	go srv.Serve(l)
	c.t.Cleanup(srv.Stop)
	cc, err := client.NewConn(l.Addr().String())
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { cc.Close() })
	return cc, s
}

func as(name string) func() (string, bool) { return func() (string, bool) { return name, false } }

// Each call of an open session follows changes at once, and the session ends with its user.
func TestOpenSessionFollowsChanges(t *testing.T) {
	c := newCluster(t, on)
	cc, _ := c.serve(as("reader"))
	stream, err := kvv1.NewKVServiceClient(cc).Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	get := func() string {
		t.Helper()
		call := &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: "shop"}}}
		if err := stream.Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}}); err != nil {
			t.Fatal(err)
		}
		r, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		return r.GetReplies()[0].GetError().GetReason()
	}
	if got := get(); got != "" {
		t.Fatalf("a reader is refused: %s", got)
	}
	c.user("reader").Grants = grants(2, topologyv1.Right_RIGHT_REPORT)
	c.publish()
	if got := get(); got != kverror.ReasonNotAllowed {
		t.Errorf("after the right was revoked: %q", got)
	}
	c.user("reader").Grants = grants(2, topologyv1.Right_RIGHT_READ)
	c.publish()
	if got := get(); got != "" {
		t.Errorf("after the right was granted again: %q", got)
	}
	c.user("reader").Name = "reader2"
	c.publish()
	if _, err := stream.Recv(); reasonOf(err) != kverror.ReasonNotKnown {
		t.Errorf("the session of a removed user: %v", err)
	}
}

// Unary calls are checked, and audited if they change something or the namespace asks for it.
func TestUnaryCalls(t *testing.T) {
	c := newCluster(t, on)
	cc, _ := c.serve(as("writer"))
	_, err := kvv1.NewKVServiceClient(cc).Put(t.Context(), &kvv1.PutRequest{Namespace: "shop"})
	if err != nil || c.notes.of(access.Use) != 0 || c.notes.of(access.Login) != 1 {
		t.Errorf("a put: %v, and %+v", err, c.notes.all)
	}
	c.pb.Namespaces[1].Audit = topologyv1.AuditMode_AUDIT_MODE_WRITES
	c.publish()
	if _, err := kvv1.NewKVServiceClient(cc).Put(t.Context(), &kvv1.PutRequest{Namespace: "shop"}); err != nil || c.notes.of(access.Use) != 1 {
		t.Errorf("an audited put: %v, and %+v", err, c.notes.all)
	}
	drop := adminv1.NewControlServiceClient(cc).DropNamespace
	if _, err := drop(t.Context(), &adminv1.DropNamespaceRequest{Name: "shop"}); reasonOf(err) != kverror.ReasonNotAllowed || c.notes.of(access.Refusal) != 1 {
		t.Errorf("a writer drops a namespace: %v, and %+v", err, c.notes.all)
	}
	cc, s := c.serve(as("manager"))
	drop = adminv1.NewControlServiceClient(cc).DropNamespace
	// A user who says that somebody else asks is not believed.
	forged := metadata.AppendToOutgoingContext(t.Context(), "kvasir-user-bin", "operator")
	if _, err := drop(forged, &adminv1.DropNamespaceRequest{Name: "shop"}); err != nil || c.notes.of(access.Change) != 1 {
		t.Fatalf("a manager drops a namespace: %v, and %+v", err, c.notes.all)
	}
	if w := <-s.who; w.User != "manager" || w.Process {
		t.Errorf("it was %+v", w)
	}
	if _, err := drop(t.Context(), &adminv1.DropNamespaceRequest{Name: "payroll"}); reasonOf(err) != kverror.ReasonNotAllowed {
		t.Errorf("a manager drops another namespace: %v", err)
	}
}

// A request that waits for news gets none after its user has lost the right to them.
func TestRightIsLostWhileWaiting(t *testing.T) {
	c := newCluster(t, on)
	cc, s := c.serve(as("operator"))
	list := func() error {
		_, err := adminv1.NewControlServiceClient(cc).ListChanges(t.Context(), &adminv1.ListChangesRequest{})
		return err
	}
	s.waits = func() {}
	if err := list(); err != nil {
		t.Fatal(err)
	}
	s.waits = func() {
		c.user("operator").Grants = nil
		c.publish()
	}
	if err := list(); reasonOf(err) != kverror.ReasonNotAllowed {
		t.Errorf("the response comes all the same: %v", err)
	}
}

// A process that passes a request on says who asks, and the next process checks that user again.
func TestRequestsThatArePassedOn(t *testing.T) {
	c := newCluster(t, on)
	user, first := c.serve(as("manager"))
	process, second := c.serve(func() (string, bool) { return "node1", true })
	if _, err := adminv1.NewControlServiceClient(user).DropNamespace(t.Context(), &adminv1.DropNamespaceRequest{Name: "shop"}); err != nil {
		t.Fatal(err)
	}
	<-first.who
	ctx := metadata.NewOutgoingContext(t.Context(), <-first.out)
	drop := adminv1.NewControlServiceClient(process).DropNamespace
	if _, err := drop(ctx, &adminv1.DropNamespaceRequest{Name: "shop"}); err != nil {
		t.Fatal(err)
	}
	if w := <-second.who; w.User != "manager" || w.Process || !strings.HasPrefix(w.Address, "127.0.0.1:") {
		t.Errorf("it was %+v", w)
	}
	<-second.out
	if n := c.notes.of(access.Change); n != 1 {
		t.Errorf("the change was noted %d times", n)
	}
	c.user("manager").Grants = nil
	c.publish()
	if _, err := drop(ctx, &adminv1.DropNamespaceRequest{Name: "shop"}); reasonOf(err) != kverror.ReasonNotAllowed {
		t.Errorf("a user who has lost the right: %v", err)
	}
	if _, err := drop(t.Context(), &adminv1.DropNamespaceRequest{Name: "shop"}); err != nil {
		t.Errorf("the process itself: %v", err)
	}
	if w := <-second.who; w.User != "node1" || !w.Process {
		t.Errorf("it was %+v", w)
	}
}

func TestWhoAmI(t *testing.T) {
	c := newCluster(t, on)
	for user, want := range map[string]string{
		"reader":   `user:"reader" known:true mode:ACCESS_MODE_ON grants:{namespace:"shop" rights:RIGHT_READ}`,
		"operator": `user:"operator" known:true mode:ACCESS_MODE_ON grants:{namespace:"*" rights:RIGHT_OPERATE}`,
		"stranger": `user:"stranger" mode:ACCESS_MODE_ON`,
	} {
		cc, _ := c.serve(as(user))
		got, err := adminv1.NewAccessServiceClient(cc).WhoAmI(t.Context(), &adminv1.WhoAmIRequest{})
		if err != nil || strings.ReplaceAll(got.String(), "  ", " ") != want {
			t.Errorf("%s: %v, %v; want %s", user, got, err, want)
		}
	}
}

// A stream ends when the token of its user expires.
func TestTokenExpiresDuringStream(t *testing.T) {
	c := newCluster(t, on)
	cc := c.serveTo("short")
	c.user("reader").Tokens = []*topologyv1.Token{token("short", time.Second)}
	c.publish()
	stream, err := kvv1.NewKVServiceClient(cc).Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Header(); err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); reasonOf(err) != kverror.ReasonBadCredentials {
		t.Errorf("the stream ended with %v", err)
	}
}

// serveTo returns a connection of a client with a token.
func (c *cluster) serveTo(token string) *grpc.ClientConn {
	c.t.Helper()
	authority := pki.NewAuthority(c.t, "authority")
	files := pki.Write(c.t, authority.Issue(c.t), authority)
	open := func(files secure.TLSFiles, address ...string) rpc.Transport {
		s, err := files.Open(slog.New(slog.DiscardHandler), address...)
		if err != nil {
			c.t.Fatal(err)
		}
		return rpc.Transport{Dial: rpc.NetDialer, Security: s}
	}
	server, client := open(files, "127.0.0.1:1"), open(secure.TLSFiles{CA: files.CA})
	server.Security.CheckAccess(on)
	client.Login.Token = token
	cc, _ := c.serveOver(server, client)
	return cc
}

// Users change their own password and tokens without a right, and nothing else. With a token that expires they get nothing that lasts
// longer.
func TestOwnLogin(t *testing.T) {
	c := newCluster(t, on)
	c.user("reader").Tokens = []*topologyv1.Token{token("lasting", 0), token("short", time.Hour)}
	c.publish()
	edit := func(user string, e *adminv1.AccessEdit) *adminv1.AccessEdit {
		e.Of = &adminv1.AccessEdit_User{User: user}
		return e
	}
	add := func(lifetime time.Duration) *adminv1.AccessEdit {
		return &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_AddToken{AddToken: token("new", lifetime)}}
	}
	password := &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: "x"}}
	grant := &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: "payroll"}}}
	for _, tc := range []struct {
		token string
		edits []*adminv1.AccessEdit
		ok    bool
	}{
		{"lasting", []*adminv1.AccessEdit{edit("reader", add(0)), edit("reader", password)}, true},
		{"lasting", []*adminv1.AccessEdit{edit("writer", add(0))}, false},
		{"lasting", []*adminv1.AccessEdit{edit("reader", add(0)), edit("reader", grant)}, false},
		{"lasting", nil, false},
		{"short", []*adminv1.AccessEdit{edit("reader", add(time.Minute))}, true},
		{"short", []*adminv1.AccessEdit{edit("reader", add(2*time.Hour))}, false},
		{"short", []*adminv1.AccessEdit{edit("reader", add(0))}, false},
		{"short", []*adminv1.AccessEdit{edit("reader", password)}, false},
	} {
		_, err := adminv1.NewControlServiceClient(c.serveTo(tc.token)).ChangeAccess(t.Context(), &adminv1.ChangeAccessRequest{Edits: tc.edits})
		// The server of this test does not know the method, but the guard decides first.
		if refused := reasonOf(err) == kverror.ReasonNotAllowed; refused == tc.ok {
			t.Errorf("token %s, %v: %v", tc.token, tc.edits, err)
		}
	}
}

// The check of a call, which must be tiny beside the call itself: some 5 to 10 µs of processor time.
func BenchmarkBegin(b *testing.B) {
	c := newCluster(b, on)
	caller := c.guard.Identify(b.Context(), certified("reader"), secure.Login{})
	t := c.now.Load()
	call := &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: "shop"}}}
	for b.Loop() {
		if _, err := caller.Begin(t, call); err != nil {
			b.Fatal(err)
		}
	}
}

// A connection that is open stays in its home when the user gets another right, whether rights are checked or not.
func TestHomeStays(t *testing.T) {
	for _, mode := range []topologyv1.AccessMode{on, warn, off} {
		c := newCluster(t, mode)
		reader := c.identify(certified("reader"), secure.Login{})
		if got, _ := reader.Home(c.now.Load()); got != "shop" {
			t.Errorf("%s: a reader of shop begins in %s", mode, got)
		}
		u, err := (&clusterstate.State{Topology: c.now.Load()}).UpdateAccess(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{{
			Of:   &adminv1.AccessEdit_User{User: "reader"},
			Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: "payroll", Rights: []topologyv1.Right{topologyv1.Right_RIGHT_READ}}},
		}}}, 1000)
		if err != nil {
			t.Fatal(err)
		}
		c.pb.Access = u.Next.Proto()
		c.publish()
		if got, _ := reader.Home(c.now.Load()); got != "shop" {
			t.Errorf("%s: with a second right, the reader is in %s", mode, got)
		}
	}
}

// What a user can soon no longer connect with is reported while the connection is open, and for a day after the login.
func TestExpiringLogins(t *testing.T) { synctest.Test(t, testExpiringLogins) }

func testExpiringLogins(t *testing.T) {
	const day = 24 * time.Hour
	c := newCluster(t, on)
	now := time.Now()
	certificate := func(name string, since, expires time.Duration) secure.Peer {
		p := certified(name)
		p.Since, p.Expires = now.Add(since), now.Add(expires)
		return p
	}
	tokens := c.user("writer")
	for id, lifetime := range map[string]time.Duration{"soon": 5 * day, "late": 50 * day, "unlimited": 0} {
		next := token(id, lifetime)
		next.CreatedMs = uint64(now.Add(-30 * day).UnixMilli())
		tokens.Tokens = append(tokens.Tokens, next)
	}
	c.publish()
	ctx, leave := context.WithCancel(t.Context())
	for _, tc := range []struct {
		peer  secure.Peer
		login secure.Login
	}{
		{certificate("reader", -300*day, 3*day), secure.Login{}},
		{certificate("reader", -300*day, 2*day), secure.Login{}},
		{certificate("manager", -300*day, 20*day), secure.Login{}},
		{certificate("operator", -time.Hour, 23*time.Hour), secure.Login{}},
		{certificate("weekly", -day, 6*day), secure.Login{}},
		{certificate("proxy", -300*day, 4*day), secure.Login{Token: "unlimited"}},
		{secure.Peer{Encrypted: true}, secure.Login{Token: "soon"}},
		{secure.Peer{Encrypted: true}, secure.Login{Token: "late"}},
		{secure.Peer{Encrypted: true}, secure.Login{Token: "unlimited"}},
	} {
		visit, end := context.WithCancel(ctx)
		defer end()
		c.guard.Visit(visit, c.identify(tc.peer, tc.login))
	}
	expect := func(when string, want ...string) {
		t.Helper()
		synctest.Wait()
		var got []string
		for _, e := range c.guard.Expiring() {
			got = append(got, fmt.Sprintf("%s %s %.0f", e.User, e.By, e.Expires.Sub(now).Hours()/24))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s, what expires is %q, want %q", when, got, want)
		}
	}
	expect("while all are connected", "reader certificate 2", "proxy certificate 4", "writer token 5", "weekly certificate 6")
	families, err := c.reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(families, func(f *dto.MetricFamily) bool {
		return f.GetName() == "kvasir_access_expiry_timestamp_seconds" && len(f.GetMetric()) == 3 // the renewal of weekly is not overdue
	}) {
		t.Errorf("the metrics are %v", families)
	}
	leave()
	time.Sleep(day)
	expect("a day after the connections", "reader certificate 2", "proxy certificate 4", "weekly certificate 6") // writer came back with a later token
	c.guard.Visit(t.Context(), c.identify(certificate("reader", 0, 365*day), secure.Login{}))
	expect("after a renewal", "proxy certificate 4", "weekly certificate 6")
	time.Sleep(2 * time.Hour)
	expect("after 26 hours")
}
