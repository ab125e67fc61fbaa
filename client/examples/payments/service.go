package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/table"
)

// Account is that of a customer or a merchant. Its balance is a number under a key of its own, so that payments can increment it.
type Account struct {
	ID    string `json:"id"`
	Email string `json:"email"`
}

// Payment is one line of the ledger. The caller chooses its ID, and can therefore repeat it without paying twice.
type Payment struct {
	ID    string    `json:"id"`
	From  string    `json:"from"`
	To    string    `json:"to"`
	Cents int64     `json:"cents"`
	At    time.Time `json:"at"`
}

var (
	errInvalid        = errors.New("invalid request")
	errTooLittleMoney = errors.New("the balance does not suffice")
)

// bank is the account that money comes from. Only it can be overdrawn.
const bank = "bank"

var accountSchema = table.Schema[Account]{
	Name: "account",
	Key:  func(a Account) table.Key { return table.Key{a.ID} },
	Indexes: []table.Index[Account]{
		{Name: "email", Unique: true, Key: func(a Account) table.Key { return table.Key{a.Email} }},
	},
}

var paymentSchema = table.Schema[Payment]{
	Name: "payment",
	Key:  func(p Payment) table.Key { return table.Key{p.ID} },
	Indexes: []table.Index[Payment]{
		{Name: "payer", Key: func(p Payment) table.Key { return table.Key{p.From, p.At} }},
		{Name: "payee", Key: func(p Payment) table.Key { return table.Key{p.To, p.At} }},
	},
}

func balanceKey(account string) []byte { return []byte("balance#" + account + "#") }

// Service keeps accounts, payments and holds. Any number of processes can run it.
type Service struct {
	db       *client.Client
	now      func() time.Time
	accounts *table.Table[Account]
	payments *table.Table[Payment]
	holds    *table.Table[Hold]
}

// namespace is the one that the client of a Service must use.
const namespace = "payments"

// Open creates the namespace and the tables unless they exist.
func Open(ctx context.Context, db *client.Client, now func() time.Time) (*Service, error) {
	err := db.CreateNamespace(ctx, namespace, client.NamespaceSettings{Conditional: true, Partition: "none", Feed: 24 * time.Hour})
	if err != nil && !errors.Is(err, client.ErrNamespaceExists) {
		return nil, err
	}
	s := &Service{db: db, now: now}
	if s.accounts, err = table.Open(ctx, db, accountSchema); err != nil {
		return nil, err
	}
	if s.payments, err = table.Open(ctx, db, paymentSchema); err != nil {
		return nil, err
	}
	if s.holds, err = table.Open(ctx, db, holdSchema); err != nil {
		return nil, err
	}
	return s, nil
}

// Migrate builds and checks the indexes of payments that an earlier version of the service lacked. Run it once all processes have this version.
func (s *Service) Migrate(ctx context.Context) error {
	for _, index := range paymentSchema.Indexes {
		if err := s.payments.AddIndex(ctx, index.Name); err != nil {
			return err
		}
		if err := s.payments.CheckIndex(ctx, index.Name); err != nil {
			return err
		}
	}
	return nil
}

var validID = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)

func checkIDs(ids ...string) error {
	for _, id := range ids {
		if !validID.MatchString(id) {
			return fmt.Errorf("%w: the ID %q must have 1 to 64 small letters, digits and hyphens", errInvalid, id)
		}
	}
	return nil
}

func checkAmount(cents int64) error {
	if cents <= 0 {
		return fmt.Errorf("%w: cents must be above 0", errInvalid)
	}
	return nil
}

// CreateAccount fails with table.ErrExists if the ID is taken, and with table.ErrDuplicate if the e-mail address is.
func (s *Service) CreateAccount(ctx context.Context, a Account) error {
	if err := checkIDs(a.ID); err != nil {
		return err
	}
	return s.accounts.Insert(ctx, a)
}

// AccountByEmail looks an account up in the unique index.
func (s *Service) AccountByEmail(ctx context.Context, email string) (Account, error) {
	return s.accounts.Find(ctx, "email", email)
}

// Balance returns the cents that an account can spend.
func (s *Service) Balance(ctx context.Context, account string) (int64, error) {
	found, err := s.db.Get(ctx, balanceKey(account))
	if errors.Is(err, client.ErrNotFound) {
		return 0, s.checkAccount(ctx, account)
	}
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(string(found.Value), 10, 64)
}

// checkAccount needs no transaction, because accounts are never deleted.
func (s *Service) checkAccount(ctx context.Context, id string) error {
	if _, err := s.accounts.Get(ctx, id); err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	return nil
}

// Pay moves money and writes the ledger in one transaction. It reads neither balance, so payments to the same merchant do not make each
// other begin again. A payment whose ID is in the ledger fails with table.ErrExists.
func (s *Service) Pay(ctx context.Context, p Payment) error {
	if err := errors.Join(checkIDs(p.ID, p.From, p.To), checkAmount(p.Cents)); err != nil {
		return err
	}
	if err := s.checkAccount(ctx, p.To); err != nil {
		return err
	}
	return s.transact(ctx, func(tx *client.Transaction) error {
		withdraw(tx, p.From, p.Cents)
		return s.deposit(ctx, tx, p)
	})
}

func withdraw(tx *client.Transaction, account string, cents int64) {
	if account == bank {
		tx.Increment(balanceKey(account), -cents)
	} else {
		tx.Increment(balanceKey(account), -cents, client.IfAtLeast(cents))
	}
}

func (s *Service) deposit(ctx context.Context, tx *client.Transaction, p Payment) error {
	p.At = s.now()
	tx.Increment(balanceKey(p.To), p.Cents)
	return s.payments.In(tx).Insert(ctx, p)
}

// transact names the only condition that the transactions of this service have.
func (s *Service) transact(ctx context.Context, run func(*client.Transaction) error) error {
	err := s.db.Transaction(ctx, run)
	if errors.Is(err, client.ErrConflict) {
		return errTooLittleMoney
	}
	return err
}

const pageSize = 20

// Payments returns a page of the payments in which an account has a role, payer or payee. The latest one comes first.
func (s *Service) Payments(ctx context.Context, account, role, token string) (page []Payment, next string, _ error) {
	return s.payments.Page(ctx, table.Query{Index: role, Match: table.Key{account}, Limit: pageSize, Reverse: true}, token)
}
