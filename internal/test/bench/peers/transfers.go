package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"
)

const (
	// payers is the number of workers. Each has an account of its own, and pays the same merchant.
	payers = fewThreads
	// merchant is the number of the merchant's account, after those of the payers.
	merchant = payers

	openingBalance = 1_000_000_000
	price          = 30

	// transferTimeout is long, because a transfer that reads first may lose against the others for seconds.
	transferTimeout = time.Minute
)

var errInsufficientFunds = errors.New("the balance does not suffice")

// payment is one transfer to the merchant.
type payment struct {
	payer int
	// run and serial name its record in the ledger of the payer.
	run, serial int
	amount      int64
}

// bank is a system with accounts and a ledger.
type bank interface {
	// open gives each payer openingBalance, and the merchant 0.
	open(context.Context) error
	// statement returns the balance of an account, and the sum of the amounts in its ledger of a run.
	statement(ctx context.Context, account, run int) (balance, recorded int64, _ error)
}

// payFunc makes a payment and its ledger record atomically, and returns how many attempts that took.
type payFunc func(context.Context, payment) (attempts int, _ error)

// transferRow is one way to pay, with its results in each round.
type transferRow struct {
	name string
	bank bank
	pay  payFunc
	// mayOverdraw is set if pay does not check the balance.
	mayOverdraw bool

	rates, attempts, p50Micros, p99Micros []float64
}

// transferBench runs Kvasir, etcd and PostgreSQL side by side, and puts load on one at a time.
type transferBench struct {
	partitionBench
	rows []*transferRow
	// runs counts the runs of all rows, so that each has ledger records of its own.
	runs int
}

func measureTransfers(ctx context.Context, args []string) error {
	b := &transferBench{}
	f := b.flags("transfers")
	f.IntVar(&b.settings.rounds, "rounds", 5, "how often each row is measured; the result is the median")
	f.DurationVar(&b.duration, "duration", 5*time.Second, "length of a run")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	if f.NArg() > 0 || b.settings.rounds < 1 || b.duration < time.Second {
		return errors.New("want no arguments, at least 1 round, and a duration of at least 1s")
	}
	if _, err := diskOf(b.dir); err != nil {
		return err
	}
	err := b.on(ctx, kvasirKind, func(k system) error {
		return b.on(ctx, etcdKind, func(e system) error {
			return b.on(ctx, postgresKind, func(p system) error { return b.compare(ctx, k.(*kvasir), e.(*etcd), p.(*postgres)) })
		})
	})
	return errors.Join(err, b.leftover)
}

func (b *transferBench) add(name string, at bank, pay payFunc) *transferRow {
	row := &transferRow{name: name, bank: at, pay: pay}
	b.rows = append(b.rows, row)
	return row
}

func (b *transferBench) compare(ctx context.Context, k *kvasir, e *etcd, p *postgres) error {
	// The rows of a namespace use the same accounts, and so the same proposers.
	var unchecked, checked []*transferRow
	for _, ns := range []struct {
		name, title string
		flags       []string
	}{
		{"together", "Kvasir, one partition", []string{"--redis"}},
		{"apart", "Kvasir, across partitions", []string{"--conditional", "--partition", "prefix:/:2"}},
	} {
		if err := k.command(ctx, append([]string{"namespace", "create", ns.name}, ns.flags...)...); err != nil {
			return err
		}
		at := kvasirBank{k.client, ns.name}
		blind := b.add(ns.title+", unchecked", at, at.payUnchecked)
		blind.mayOverdraw = true
		unchecked = append(unchecked, blind)
		checked = append(checked, b.add(ns.title+", checked", at, at.payChecked))
		b.add(ns.title+", read first", at, at.payAfterReading)
	}
	if err := e.useLeader(ctx); err != nil {
		return err
	}
	atEtcd, atPostgres := &etcdBank{client: e.client}, postgresBank{p.pool}
	others := []*transferRow{
		b.add("etcd, compare and swap", atEtcd, atEtcd.payOptimistically),
		b.add("etcd, workers take turns", atEtcd, atEtcd.payInTurn),
		b.add("PostgreSQL", atPostgres, atPostgres.pay),
	}
	if err := b.measureRows(ctx); err != nil {
		return err
	}
	b.printRows()
	ratios := &table{rows: [][]string{{"throughput", "unchecked", others[0].name, others[1].name, others[2].name}}}
	for i, row := range checked {
		ratios.add(row.name, row.ratioTo(unchecked[i]), row.ratioTo(others[0]), row.ratioTo(others[1]), row.ratioTo(others[2]))
	}
	printTable(ratios, "Ratios to the other rows: the median of the rounds, with the least and the greatest")
	return nil
}

// measureRows runs the rows in turns, every second round in reverse. Round 0 only warms the servers up.
func (b *transferBench) measureRows(ctx context.Context) error {
	order := slices.Clone(b.rows)
	for round := range b.settings.rounds + 1 {
		for _, row := range order {
			if err := b.run(ctx, row, round > 0); err != nil {
				return fmt.Errorf("%s: %w", row.name, err)
			}
		}
		slices.Reverse(order)
	}
	return nil
}

// run lets all payers pay for the duration, and then checks the books.
func (b *transferBench) run(ctx context.Context, row *transferRow, counts bool) error {
	b.runs++
	if err := row.bank.open(ctx); err != nil {
		return err
	}
	var micros [payers][]float64
	var attempts [payers]int
	began := time.Now()
	done, err := b.repeat(payers, func(ctx context.Context, payer int) error {
		ctx, cancel := context.WithTimeout(ctx, transferTimeout)
		defer cancel()
		sent := time.Now()
		n, err := row.pay(ctx, payment{payer: payer, run: b.runs, serial: len(micros[payer]), amount: price})
		micros[payer] = append(micros[payer], float64(time.Since(sent).Microseconds()))
		attempts[payer] += n
		return err
	})(ctx)
	took := time.Since(began)
	if err != nil {
		return err
	}
	var paid [payers]int64
	allAttempts := 0
	for payer := range payers {
		paid[payer] = price * int64(len(micros[payer]))
		allAttempts += attempts[payer]
	}
	if counts {
		all := slices.Sorted(slices.Values(slices.Concat(micros[:]...)))
		row.rates = append(row.rates, float64(done)/took.Seconds())
		row.attempts = append(row.attempts, float64(allAttempts)/float64(done))
		row.p50Micros = append(row.p50Micros, all[len(all)/2])
		row.p99Micros = append(row.p99Micros, all[len(all)*99/100])
	}
	return b.audit(ctx, row, paid)
}

// audit returns an error unless an overdraft is refused, and the balances and the ledger show exactly the acknowledged payments.
func (b *transferBench) audit(ctx context.Context, row *transferRow, paid [payers]int64) error {
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	if !row.mayOverdraw {
		overdraft := payment{payer: 0, run: b.runs, serial: -1, amount: openingBalance - paid[0] + 1}
		if _, err := row.pay(ctx, overdraft); !errors.Is(err, errInsufficientFunds) {
			return fmt.Errorf("a payment of 1 more than the balance was not refused as an overdraft: its error is %v", err)
		}
	}
	var total int64
	for payer, want := range paid {
		balance, recorded, err := row.bank.statement(ctx, payer, b.runs)
		if err != nil {
			return err
		}
		if openingBalance-balance != want || recorded != want {
			return fmt.Errorf("payer %d has paid %d, but its balance fell by %d, and its ledger has %d", payer, want, openingBalance-balance, recorded)
		}
		total += want
	}
	balance, _, err := row.bank.statement(ctx, merchant, b.runs)
	if err == nil && balance != total {
		err = fmt.Errorf("the payers have paid %d, but the merchant has %d", total, balance)
	}
	return err
}

func (b *transferBench) printRows() {
	t := &table{rows: [][]string{{"transfers", "per second", "least", "most", "p50, ms", "p99, ms", "attempts for each"}}}
	for _, row := range b.rows {
		t.add(row.name, number(median(row.rates)), number(slices.Min(row.rates)), number(slices.Max(row.rates)),
			milliseconds(median(row.p50Micros)), milliseconds(median(row.p99Micros)), number(median(row.attempts)))
	}
	printTable(t, "%d payers and one merchant: medians of %d runs of %s. After each run, the balances and the ledger matched", payers, b.settings.rounds, b.duration)
}

// ratioTo compares the rates of two rows within each round.
func (r *transferRow) ratioTo(other *transferRow) string {
	ratios := make([]float64, len(r.rates))
	for round, rate := range r.rates {
		ratios[round] = rate / other.rates[round]
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", median(ratios), slices.Min(ratios), slices.Max(ratios))
}
