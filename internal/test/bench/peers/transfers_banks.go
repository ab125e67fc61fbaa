package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"

	"github.com/jackc/pgx/v5/pgxpool"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvasirdb/kvasir/client"
)

// With the rule prefix:/:2, each account is a partition, which has its balance and its ledger.
func balanceKey(account int) string { return fmt.Sprintf("account/%d/balance", account) }

func ledgerPrefix(account, run int) string { return fmt.Sprintf("account/%d/ledger/%d/", account, run) }

func (p payment) ledgerKey() string {
	return fmt.Sprintf("%s%08d", ledgerPrefix(p.payer, p.run), p.serial)
}

func openingOf(account int) int64 {
	if account == merchant {
		return 0
	}
	return openingBalance
}

func formatAmount(n int64) string { return strconv.FormatInt(n, 10) }

func parseAmount(value []byte) (int64, error) { return strconv.ParseInt(string(value), 10, 64) }

type kvasirBank struct {
	client    *client.Client
	namespace string
}

func (k kvasirBank) open(ctx context.Context) error {
	var ops []client.Operation
	for account := range merchant + 1 {
		ops = append(ops, client.Operation{Key: []byte(balanceKey(account)), Value: []byte(formatAmount(openingOf(account)))})
	}
	_, err := k.client.Commit(ctx, ops, client.Namespace(k.namespace))
	return err
}

func (k kvasirBank) statement(ctx context.Context, account, run int) (balance, recorded int64, _ error) {
	for r, err := range k.client.Scan(ctx, client.Range{Prefix: []byte(ledgerPrefix(account, run))}, client.Namespace(k.namespace)) {
		if err != nil {
			return 0, 0, err
		}
		amount, err := parseAmount(r.Value)
		if err != nil {
			return 0, 0, err
		}
		recorded += amount
	}
	v, err := k.client.Get(ctx, []byte(balanceKey(account)), client.Namespace(k.namespace))
	if err != nil {
		return 0, 0, err
	}
	balance, err = parseAmount(v.Value)
	return balance, recorded, err
}

// transact runs move in a transaction that also writes the ledger record.
func (k kvasirBank) transact(ctx context.Context, p payment, move func(tx *client.Transaction, from, to []byte) error) (attempts int, _ error) {
	err := k.client.Transaction(ctx, func(tx *client.Transaction) error {
		attempts++
		if err := move(tx, []byte(balanceKey(p.payer)), []byte(balanceKey(merchant))); err != nil {
			return err
		}
		tx.Put([]byte(p.ledgerKey()), []byte(formatAmount(p.amount)))
		return nil
	}, client.Namespace(k.namespace))
	if errors.Is(err, client.ErrConflict) {
		return attempts, errInsufficientFunds
	}
	return attempts, err
}

func (k kvasirBank) payUnchecked(ctx context.Context, p payment) (int, error) {
	return k.transact(ctx, p, func(tx *client.Transaction, from, to []byte) error {
		tx.Increment(to, p.amount) // so the merchant's key is the first of the commit, as in payChecked
		tx.Increment(from, -p.amount)
		return nil
	})
}

func (k kvasirBank) payChecked(ctx context.Context, p payment) (int, error) {
	return k.transact(ctx, p, func(tx *client.Transaction, from, to []byte) error {
		tx.Increment(from, -p.amount, client.IfAtLeast(p.amount)) // the bound is on the balance before the payment
		tx.Increment(to, p.amount)
		return nil
	})
}

func (k kvasirBank) payAfterReading(ctx context.Context, p payment) (int, error) {
	return k.transact(ctx, p, func(tx *client.Transaction, from, to []byte) error {
		values, err := tx.GetAll(ctx, from, to)
		if err != nil {
			return err
		}
		funds, err1 := parseAmount(values[0].Value)
		takings, err2 := parseAmount(values[1].Value)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		if funds < p.amount {
			return errInsufficientFunds
		}
		tx.Put(from, []byte(formatAmount(funds-p.amount)))
		tx.Put(to, []byte(formatAmount(takings+p.amount)))
		return nil
	})
}

// etcdBank compares revisions, because etcd cannot add to a number. No payment reads first: it begins with the balances that its worker
// saw last, and a refusal returns the current ones.
type etcdBank struct {
	client *clientv3.Client
	// funds has the balance of each payer, and takings that of the merchant, as each worker saw them last.
	funds, takings [payers]etcdBalance
	// turn is for payInTurn, whose workers share what they know of the merchant.
	turn struct {
		sync.Mutex
		takings etcdBalance
	}
}

type etcdBalance struct{ amount, revision int64 }

func (e *etcdBank) open(ctx context.Context) error {
	var puts []clientv3.Op
	for account := range merchant + 1 {
		puts = append(puts, clientv3.OpPut(balanceKey(account), formatAmount(openingOf(account))))
	}
	r, err := e.client.Txn(ctx).Then(puts...).Commit()
	if err != nil {
		return err
	}
	e.turn.takings = etcdBalance{0, r.Header.Revision}
	for payer := range payers {
		e.funds[payer] = etcdBalance{openingBalance, r.Header.Revision}
		e.takings[payer] = e.turn.takings
	}
	return nil
}

func (e *etcdBank) statement(ctx context.Context, account, run int) (balance, recorded int64, _ error) {
	r, err := e.client.Txn(ctx).Then(clientv3.OpGet(balanceKey(account)), clientv3.OpGet(ledgerPrefix(account, run), clientv3.WithPrefix())).Commit()
	if err != nil {
		return 0, 0, err
	}
	for _, kv := range r.Responses[1].GetResponseRange().Kvs {
		amount, err := parseAmount(kv.Value)
		if err != nil {
			return 0, 0, err
		}
		recorded += amount
	}
	stored, err := balanceIn(r, 0)
	return stored.amount, recorded, err
}

// balanceIn returns the result of the get with an index in a transaction.
func balanceIn(r *clientv3.TxnResponse, index int) (etcdBalance, error) {
	found := r.Responses[index].GetResponseRange().Kvs
	if len(found) == 0 {
		return etcdBalance{}, errors.New("an account is missing")
	}
	amount, err := parseAmount(found[0].Value)
	return etcdBalance{amount, found[0].ModRevision}, err
}

func (e *etcdBank) payOptimistically(ctx context.Context, p payment) (int, error) {
	return e.pay(ctx, p, &e.funds[p.payer], &e.takings[p.payer])
}

// payInTurn never conflicts, but needs all workers in one process.
func (e *etcdBank) payInTurn(ctx context.Context, p payment) (int, error) {
	e.turn.Lock()
	defer e.turn.Unlock()
	return e.pay(ctx, p, &e.funds[p.payer], &e.turn.takings)
}

// pay updates funds and takings to what it has seen last.
func (e *etcdBank) pay(ctx context.Context, p payment, funds, takings *etcdBalance) (attempts int, _ error) {
	from, to := balanceKey(p.payer), balanceKey(merchant)
	for funds.amount >= p.amount {
		attempts++
		r, err := e.client.Txn(ctx).If(
			clientv3.Compare(clientv3.ModRevision(from), "=", funds.revision),
			clientv3.Compare(clientv3.ModRevision(to), "=", takings.revision),
		).Then(
			clientv3.OpPut(from, formatAmount(funds.amount-p.amount)),
			clientv3.OpPut(to, formatAmount(takings.amount+p.amount)),
			clientv3.OpPut(p.ledgerKey(), formatAmount(p.amount)),
		).Else(clientv3.OpGet(from), clientv3.OpGet(to)).Commit()
		if err != nil {
			return attempts, err
		}
		if r.Succeeded {
			*funds = etcdBalance{funds.amount - p.amount, r.Header.Revision}
			*takings = etcdBalance{takings.amount + p.amount, r.Header.Revision}
			return attempts, nil
		}
		if *funds, err = balanceIn(r, 0); err != nil {
			return attempts, err
		}
		if *takings, err = balanceIn(r, 1); err != nil {
			return attempts, err
		}
	}
	return attempts, errInsufficientFunds
}

type postgresBank struct{ pool *pgxpool.Pool }

func (b postgresBank) open(ctx context.Context) error {
	_, err := b.pool.Exec(ctx, fmt.Sprintf(`
		create table if not exists accounts (id int primary key, balance bigint not null);
		create table if not exists ledger (payer int, run int, serial int, amount bigint not null, primary key (payer, run, serial));
		truncate accounts;
		insert into accounts select generate_series(0, %d), %d;
		insert into accounts values (%d, 0)`, payers-1, openingBalance, merchant))
	return err
}

func (b postgresBank) statement(ctx context.Context, account, run int) (balance, recorded int64, err error) {
	err = b.pool.QueryRow(ctx, `
		select balance, (select coalesce(sum(amount), 0)::bigint from ledger where payer = $1 and run = $2) from accounts where id = $1`,
		account, run).Scan(&balance, &recorded)
	return balance, recorded, err
}

// pay is one statement, so the merchant's row stays locked for no round trip to the client. The row is locked last.
func (b postgresBank) pay(ctx context.Context, p payment) (int, error) {
	credited, err := b.pool.Exec(ctx, `
		with debited as (update accounts set balance = balance - $4 where id = $1 and balance >= $4 returning id),
		recorded as (insert into ledger select id, $2, $3, $4 from debited returning payer)
		update accounts set balance = balance + $4 where id = $5 and exists (select from recorded)`,
		p.payer, p.run, p.serial, p.amount, merchant)
	if err == nil && credited.RowsAffected() == 0 {
		err = errInsufficientFunds
	}
	return 1, err
}
