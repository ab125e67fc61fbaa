package sim

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// state has the values of a namespace, by their keys.
type state map[string]string

// scanRecords returns the records of a namespace, by their keys.
func (s *site) scanRecords(namespace string) (map[string]client.Record, error) {
	records := map[string]client.Record{}
	for record, err := range s.client.Scan(context.Background(), client.Range{}, client.Namespace(namespace)) {
		if err != nil {
			return nil, err
		}
		records[string(record.Key)] = record
	}
	return records, nil
}

func stateOf(records map[string]client.Record) state {
	values := state{}
	for key, record := range records {
		values[key] = string(record.Value)
	}
	return values
}

// judgeKeys checks that each key that has one writer has a value that it may have had within a span.
func (t *tenant) judgeKeys(where string, found state, s span, keys []string) {
	for _, key := range keys {
		if wrong := t.ledger.wrong(key, found[key], s); wrong != "" {
			t.r.history.violate(invariant.NoLostWrite, "in %s %s, %s", t.name, where, wrong)
			return
		}
	}
}

// keysWrittenAt returns the keys that have one writer, which uses a site or the primary.
func (t *tenant) keysWrittenAt(at *site) []string {
	keys := append(t.ledger.keys(publishedKey), t.ledger.keys(bulkPart)...)
	for i := range scribes {
		if t.purpose != mail || t.r.sites[i%len(t.r.sites)] == at {
			keys = append(keys, t.ledger.keys(fmt.Sprint(notePart, i))...)
		}
	}
	return keys
}

func sumOfAccounts(found state) (sum int) {
	for _, account := range tenantAccounts {
		balance, _ := strconv.Atoi(found[account]) // no value is 0, and anything else changes the sum
		sum += balance
	}
	return sum
}

// judgeAccounts checks a state that is one moment within a span: it has each transfer whole, and once.
func (t *tenant) judgeAccounts(where string, found state, s span) {
	sum := sumOfAccounts(found)
	transfers, _ := strconv.Atoi(found[transfersKey])
	least, most := t.ledger.count(transfersKey, s)
	if sum != 0 || transfers < least || transfers > most {
		t.r.history.violate(invariant.Serializable, "in %s %s, the accounts have %d together after %d transfers, and must have 0 after %d to %d", t.name, where, sum, transfers, least, most)
	}
}

// judgeNamespace reads a namespace that nobody writes, and checks that it has the tenant as that was at one moment within a span.
// It describes what keeps it from reading, or returns "".
func (t *tenant) judgeNamespace(where string, at *site, namespace string, s span) (problem string) {
	records, err := at.scanRecords(namespace)
	if err != nil {
		return fmt.Sprintf("%s of %s cannot be scanned: %v", namespace, at.name, err)
	}
	t.judgeKeys(where, stateOf(records), s, t.keysWrittenAt(at))
	t.judgeAccounts(where, stateOf(records), s)
	return cmp.Or(t.judgeLists(at, namespace), t.judgeSessions(at, namespace, s))
}

// judgeSessions describes what keeps it from checking the hashes of a namespace, or returns "".
func (t *tenant) judgeSessions(at *site, namespace string, s span) (problem string) {
	if ns := at.topology().Namespace(namespace); ns == nil || !ns.HasHeads() {
		return ""
	}
	p := &respProtocol{t: t, namespace: namespace, rng: streamOf(uint64(time.Now().UnixNano()), "sessions")}
	defer p.close()
	for _, h := range t.sessions() {
		if !t.auditSessions(at, p, h, &s) {
			return fmt.Sprintf("%s in %s of %s cannot be read", h.key, namespace, at.name)
		}
	}
	return ""
}

// judgeLists describes what keeps it from checking the lists of a namespace, or returns "".
func (t *tenant) judgeLists(at *site, namespace string) (problem string) {
	if ns := at.topology().Namespace(namespace); !t.hasLists || ns == nil || !ns.HasHeads() {
		return ""
	}
	p := &respProtocol{t: t, namespace: namespace, rng: streamOf(uint64(time.Now().UnixNano()), "lists")}
	defer p.close()
	for mover := range movers {
		if !t.auditLists(at, p, mover) {
			return fmt.Sprintf("the lists in %s of %s cannot be read", namespace, at.name)
		}
	}
	return ""
}

// judgeTenants checks what each tenant has in the end, at each site.
func (r *run) judgeTenants() {
	for _, t := range r.tenants.list() {
		r.await(func() string { return t.judgeNamespace("in the end", t.primary.Load(), t.name, since(time.Now())) })
		if t.purpose == mail || t.paired.Load() {
			r.await(t.differenceOfSites)
		}
		if t.purpose == mail {
			r.await(t.judgeLinked)
		}
		if t.purpose == cache {
			r.await(t.wrongSize)
		}
		if t.mirror != nil {
			r.await(t.differenceOfMirror)
		}
	}
}

// wrongSize describes how a cache at rest exceeds its limit, or is miscounted. Otherwise it returns "".
func (t *tenant) wrongSize() string {
	time.Sleep(2 * time.Second)
	at := t.primary.Load()
	records, err := at.scanRecords(t.name)
	if err != nil {
		return fmt.Sprintf("%s cannot be scanned: %v", t.name, err)
	}
	var size, counted uint64
	for key, record := range records {
		size += uint64(len(key) + len(record.Value))
	}
	top := at.topology()
	conn := at.Conn(at.at(top.Node(top.Ring[0].Slots[0].Node).Address).name)
	uses, err := within(ringQuestion, adminv1.NewUsageServiceClient(conn).GetNamespaceUse, &adminv1.GetNamespaceUseRequest{})
	for _, use := range uses.GetNamespaces() {
		if use.GetNamespaceId() == t.namespace().ID {
			counted = use.GetSizeBytes()
		}
	}
	if size > cacheBytes || counted != size {
		return fmt.Sprintf("%s has %d bytes at a limit of %d, and the nodes count %d: %v", t.name, size, cacheBytes, counted, err)
	}
	return ""
}

// differenceOfSites describes a record that differs between the sites that have the tenant, or returns "".
func (t *tenant) differenceOfSites() string {
	time.Sleep(2 * time.Second)
	var all []map[string]client.Record
	for _, s := range t.r.sites {
		if s.topology().Namespace(t.name) == nil {
			continue
		}
		records, err := s.scanRecords(t.name)
		if err != nil {
			return fmt.Sprintf("%s of %s cannot be scanned: %v", t.name, s.name, err)
		}
		all = append(all, records)
		if difference := differenceOf(all[0], records); difference != "" {
			return fmt.Sprintf("%s differs between home and %s: %s", t.name, s.name, difference)
		}
	}
	return ""
}

func differenceOf(a, b map[string]client.Record) string {
	for _, records := range []map[string]client.Record{a, b} {
		for key := range records {
			if x, y := a[key], b[key]; x.Version != y.Version || string(x.Value) != string(y.Value) {
				return fmt.Sprintf("%s is %q of version %s, and %q of version %s", key, short(string(x.Value)), x.Version, short(string(y.Value)), y.Version)
			}
		}
	}
	return ""
}

// startMirror starts a watch of the tenant at home, which has to outlast all operations.
func (t *tenant) startMirror() {
	mirror, err := t.r.home().client.Mirror(context.Background(), client.Range{}, client.Namespace(t.name))
	if err != nil {
		t.r.history.Note("%s gets no mirror: %v", t.name, err)
		return
	}
	t.mirror = mirror
}

// differenceOfMirror describes a record that the mirror does not have as home does, or returns "".
func (t *tenant) differenceOfMirror() string {
	records, err := t.r.home().scanRecords(t.name)
	if err != nil {
		return fmt.Sprintf("%s cannot be scanned: %v", t.name, err)
	}
	for key, record := range records {
		if seen, _ := t.mirror.Get([]byte(key)); seen.Version != record.Version || t.mirror.Len() != len(records) {
			time.Sleep(2 * time.Second)
			return fmt.Sprintf("the mirror of %s has %s at version %s, and a scan at %s; it has %d keys of %d: %v",
				t.name, key, seen.Version, record.Version, t.mirror.Len(), len(records), t.mirror.Err())
		}
	}
	return ""
}
