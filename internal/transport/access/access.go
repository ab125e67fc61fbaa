// Package access is authorization by role-based access control (RBAC). It identifies the user or process that makes a call,
// allows what the topology grants to that user, and writes the audit log. It neither stores nor changes rights: the
// orchestrators agree on them as part of the topology. Package rpc identifies the peer of a connection.
package access

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// How a user or process has shown who it is: see Who.By.
const (
	ByCertificate = "certificate"
	ByToken       = "token"
	ByPassword    = "password"
)

// Who says who makes a call.
type Who struct {
	// User is the name of a user or, if Process is set, of a node or an orchestrator. It is empty if nothing is known.
	User    string
	Process bool
	// Address is the host:port that the call comes from.
	Address string
	// By is ByCertificate, ByToken, ByPassword, or "" if the caller has shown nothing.
	By string
}

// String describes who it is for logs.
func (w Who) String() string {
	switch {
	case w.Process:
		return "process " + w.User
	case w.User != "":
		return "user " + w.User
	}
	return "a client that has not said who it is"
}

// From returns who makes the call that a context belongs to. If a process has forwarded the call, that is the user who
// asked the process.
func From(ctx context.Context) Who {
	if c := CallerOf(ctx); c != nil {
		return c.Who()
	}
	return whoOf(rpc.PeerOf(ctx))
}

func whoOf(p secure.Peer) Who {
	w := Who{User: p.Name, Process: p.Process, Address: p.Address}
	if p.HasCertificate() {
		w.By = ByCertificate
	}
	return w
}

// EventKind says what an Event is about.
type EventKind uint8

// The kinds of events.
const (
	// Login: a user has connected, or has shown a wrong token, password or certificate.
	Login EventKind = iota + 1
	// Refusal: a user was refused something.
	Refusal
	// Change: somebody has changed the cluster, or has tried to.
	Change
	// Use: somebody has read, written or made a report on records of a namespace that asks for such events.
	Use
)

// String names a kind.
func (k EventKind) String() string {
	return [...]string{Login: "login", Refusal: "refusal", Change: "change", Use: "use"}[k]
}

// Event is something that an audit log notes.
type Event struct {
	Kind EventKind
	Who  Who
	// Method is the name of the call, such as "Get" or "ChangeAccess". It is empty for a login.
	Method string
	// Namespace is the name of the namespace that the call is about, or "" for the cluster.
	Namespace string
	// Right is what the call needs: "read", "write", "report", "manage" or "operate". It is empty if only processes may
	// make the call.
	Right string
	// Request is the message, or nil. It contains values, keys, and hashes of secrets.
	Request any
	// Err is why the call was refused or has failed, or nil.
	Err error
}

// Auditor gets events.
type Auditor interface {
	// Note is called by the goroutine that serves the call, so it must not block. It must not change or keep the message of
	// the event.
	Note(Event)
}
