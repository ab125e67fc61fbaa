package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// revocations is the track that takes rights from clients.
const revocations = "revocations"

// accessRules is claimed like a process, because a recovery loses the earlier versions of the rules.
const accessRules = "access rules"

const readers = "readers"

// accessTimeout bounds a change of the access rules, which waits for the nodes.
const accessTimeout = 8 * time.Second

// checksAccess reports whether the processes of a run check rights.
func (c RunConfig) checksAccess() bool { return c.Seed%5 < 3 || slices.Contains(c.Faults, revocations) }

func (r *run) turnAccessOn() {
	edits := []*adminv1.AccessEdit{
		{Of: &adminv1.AccessEdit_Role{Role: readers}, Edit: addEdit},
		{Of: &adminv1.AccessEdit_Role{Role: readers}, Edit: grant(topology.AllNamespaces, topology.Read).Edit},
	}
	for i := range r.clients() {
		name := clientName(i)
		edits = append(edits, ofUser(name, &adminv1.AccessEdit{Edit: addEdit}), ofUser(name, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_GiveRole{GiveRole: readers}}))
		for _, s := range r.spaces() {
			edits = append(edits, ofUser(name, grant(s.Name, topology.Write)))
		}
	}
	r.allowed = r.w.TurnAccessOn(edits...)
}

// TurnAccessOn changes the access rules, gives Operator all rights, and has all processes check rights from now on. It
// returns the version of the rules.
func (w *World) TurnAccessOn(edits ...*adminv1.AccessEdit) uint64 {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), accessTimeout)
	defer cancel()
	control := w.Control("node1")
	resp, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: slices.Insert(edits, 0,
		ofUser(Operator, &adminv1.AccessEdit{Edit: addEdit}), ofUser(Operator, grant(topology.AllNamespaces, topology.OfNamespace|topology.Operate)))})
	if err == nil {
		_, err = control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": topology.AccessOn.String()}})
	}
	if err != nil {
		w.t.Fatalf("turn access on: %v", err)
	}
	return resp.GetVersion()
}

var addEdit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}

func ofUser(name string, e *adminv1.AccessEdit) *adminv1.AccessEdit {
	e.Of = &adminv1.AccessEdit_User{User: name}
	return e
}

func grant(namespace string, rights topology.Rights) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}}}
}

func take(namespace string, rights topology.Rights) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Revoke{Revoke: &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}}}
}

// revoke takes rights from a client for a while. If it may no longer read, a node may be cut off meanwhile.
func (f *faults) revoke(rng *rand.Rand) {
	if !f.r.cfg.checksAccess() {
		return
	}
	if !f.claimAll(accessRules) {
		return
	}
	defer f.release(accessRules)
	spaces := f.r.spaces()
	lost := &revocation{user: clientName(rng.IntN(f.r.clients()))}
	var edits []*adminv1.AccessEdit
	if n := rng.IntN(len(spaces) + 2); n < len(spaces) {
		lost.namespace, lost.rights = spaces[n].Name, topology.Write
		edits = append(edits, ofUser(lost.user, take(lost.namespace, topology.Write)))
	} else {
		lost.rights = topology.Read
		edits = append(edits, ofUser(lost.user, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_TakeRole{TakeRole: readers}}))
		for _, s := range spaces[:rng.IntN(2)*len(spaces)] {
			lost.rights |= topology.Write
			edits = append(edits, ofUser(lost.user, take(s.Name, topology.Write)))
		}
		if name := f.claim(rng); name != "" {
			f.r.history.Note("%s is cut off from all other processes", name)
			f.r.w.Isolate(name)
			defer f.release(name)
			defer f.r.w.Reconnect(name)
		}
	}
	resp := f.changeAccess(rng, &adminv1.ChangeAccessRequest{Edits: edits})
	if resp == nil {
		return
	}
	lost.behind = resp.GetBehind()
	f.note("right revoked", "%s of %s in namespace %q, version %d, without %v", lost.rights, lost.user, lost.namespace, resp.GetVersion(), lost.behind)
	restore := f.r.checker.Revoked(lost)
	if lost.rights&topology.Read != 0 {
		f.tryAll(lost)
	}
	pause(rng, 10)
	restore()
	if f.changeAccess(rng, &adminv1.ChangeAccessRequest{RollbackTo: f.r.allowed}) != nil {
		f.r.history.Note("%s has all rights again", lost.user)
	}
}

// tryAll has a user without the right to read ask each node for its own copy of a key, which a node can return without
// the others.
func (f *faults) tryAll(lost *revocation) {
	for _, name := range numbered("node", f.r.report.Nodes) {
		cc := f.r.w.ConnAs(lost.user, name)
		_, err := within(throughTimeout, kvv1.NewKVServiceClient(cc).Get, &kvv1.GetRequest{Key: []byte(hot(f.r.spaces()[0], 0).Key), Replica: name})
		cc.Close()
		if err == nil && lost.holds(name) {
			f.r.history.violate(invariant.RevokedIsRefused, "%s shows %s its own copy of a key", name, lost.user)
		}
	}
}

// changeAccess sends a change to one node after the other until it is acknowledged, or returns nil if the faults end
// first. An attempt that was given up cannot take effect after a later change, because it names the version that it
// changes.
func (f *faults) changeAccess(rng *rand.Rand, request *adminv1.ChangeAccessRequest) *adminv1.ChangeAccessResponse {
	for ; time.Now().Before(f.until); time.Sleep(time.Second) {
		by := fmt.Sprint("node", 1+rng.IntN(f.r.report.Nodes))
		control := f.r.controls[by]
		ctx, cancel := context.WithTimeout(context.Background(), accessTimeout)
		known, err := control.GetAccess(ctx, &adminv1.GetAccessRequest{})
		var resp *adminv1.ChangeAccessResponse
		if err == nil {
			request.IfVersion = known.GetAccess().GetVersion()
			resp, err = control.ChangeAccess(ctx, request)
		}
		cancel()
		if err == nil {
			return resp
		}
		f.r.history.Note("%s does not change access: %v", by, err)
	}
	return nil
}
