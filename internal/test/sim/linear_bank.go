package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Clients of the library move money between accounts that begin with nothing, so their sum is always 0.
const (
	bankAccounts = 5
	bankClients  = 2
)

func accounts() (keys [][]byte) {
	for i := range bankAccounts {
		keys = append(keys, fmt.Append(nil, "account", i, [bankAccounts]string{"{m}", "{m}", "{m}", "{n}", ""}[i]))
	}
	return keys
}

func amount(v client.Value) int64 {
	n, _ := strconv.ParseInt(string(v.Value), 10, 64) // no value is 0, and anything else changes the sum
	return n
}

// bank moves money, and looks at all accounts. An account that becomes empty is deleted.
func (l *linear) bank(rng *rand.Rand) {
	c := l.r.w.Client(client.WithTimeout(opTimeout), client.WithNamespace(linearSpace))
	defer c.Close()
	for ctx := context.Background(); !l.stop.Load(); {
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)) + time.Duration(rng.ExpFloat64()*float64(3*time.Millisecond)))
		pair, by := rng.Perm(bankAccounts), int64(1+rng.IntN(2))
		from, to := accounts()[pair[0]], accounts()[pair[1]]
		var err error
		switch rng.IntN(3) {
		case 0:
			l.audit(c)
			continue
		case 1:
			_, err = c.Commit(ctx, []client.Operation{{Key: from, Increment: true, By: -by}, {Key: to, Increment: true, By: by}})
		default:
			err = c.Transaction(ctx, func(tx *client.Transaction) error {
				for i, key := range [][]byte{from, to} {
					v, err := tx.Get(ctx, key)
					if err != nil && !errors.Is(err, client.ErrNotFound) {
						return err
					}
					if n := amount(v) + []int64{-by, by}[i]; n == 0 {
						tx.Delete(key)
					} else {
						tx.Put(key, strconv.AppendInt(nil, n, 10))
					}
				}
				return nil
			})
		}
		l.r.history.Note("%s: %d from %s to %s: %v", linearSpace, by, from, to, err)
		l.count(map[bool]string{true: "transfer done", false: "transfer failed or unknown"}[err == nil])
	}
}

func (l *linear) count(what string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts[what]++
}

// audit checks the sum of all accounts, and reports whether they could be read.
func (l *linear) audit(c *client.Client) bool {
	values, err := c.GetAll(context.Background(), accounts(), client.Namespace(linearSpace))
	if err != nil {
		return false
	}
	var amounts []int64
	sum := int64(0)
	for _, v := range values {
		amounts, sum = append(amounts, amount(v)), sum+amount(v)
	}
	if l.count("sum of accounts"); sum != 0 {
		l.r.history.violate(invariant.Serializable, "the accounts have %v, whose sum is not 0", amounts)
	}
	return true
}

// lastAudit waits until transactions have left nothing, although nobody touches their keys, and checks the sum then.
func (l *linear) lastAudit(c *client.Client) {
	const pause = 6 * time.Second
	left := l.r.leftByTransactions()
	for waited := time.Duration(0); left != "" && waited < settleFor; waited += pause {
		for _, conn := range l.r.conns { // repair finishes them, and need not take its time
			_, _ = within(time.Second, adminv1.NewRepairServiceClient(conn).StartRepair, &adminv1.StartRepairRequest{})
		}
		time.Sleep(pause)
		left = l.r.leftByTransactions()
	}
	if left != "" {
		l.r.history.violate(invariant.ReplicasConverge, "%s after the last fault: %s", settleFor, left)
	}
	for tries := 0; !l.audit(c); tries++ {
		if time.Sleep(5 * time.Second); tries == 4 {
			l.r.history.violate(invariant.Serializable, "the accounts cannot be read after the last fault")
			return
		}
	}
}

// leftByTransactions describes a record of the conditional namespace that is locked, cannot be removed, is garbage, or differs between disks.
func (r *run) leftByTransactions() string {
	t, seen := r.topologies.latest(), map[string][]byte{}
	holders, has := map[uint32]int{}, map[string][]string{}
	for _, n := range t.Nodes {
		p := r.w.at(n.Address)
		if p == nil || p.live == nil || t.Resolve(n.Name).Incarnation != n.Incarnation {
			continue
		}
		d, err := readDisk(p.disk.CrashClone(vfs.CrashCloneCfg{}), t)
		if err != nil {
			return fmt.Sprintf("the disk of %s cannot be read: %v", n.Name, err)
		}
		for v := range uint32(len(t.Ring)) {
			if ns := t.Namespace(linearSpace); t.Holds(n.Incarnation, v, ns) {
				holders[v]++
				for key, raw := range d[copyOf{ns.ID, v}] {
					if rec, err := record.Decode(raw); err != nil || rec.NeedsCleanup() || seen[key] != nil && !bytes.Equal(seen[key], raw) {
						return fmt.Sprintf("%s has %s of %s/%s, which is unfinished or differs from other replicas", n.Name, describeRecord(raw), linearSpace, key)
					}
					seen[key] = raw
					has[key] = append(has[key], n.Name)
				}
			}
		}
	}
	for key, raw := range seen {
		if rec, _ := record.Decode(raw); rec.Kind == record.Value && rec.ExpiresAt == 0 && len(has[key]) < holders[t.VnodeOf(t.Namespace(linearSpace), []byte(key))] {
			return fmt.Sprintf("only %v have %s of %s/%s", has[key], describeRecord(raw), linearSpace, key)
		}
	}
	return leftByPrograms(t.Namespace(linearSpace).Partition, seen)
}
