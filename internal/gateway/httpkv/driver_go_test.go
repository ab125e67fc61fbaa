package httpkv_test

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// goCall is a call of client/cases.jsonl, or an operation of a transaction.
type goCall struct {
	Call, Client, Operation, Namespace, Token, W, R string
	Endpoints                                       []string
	Key, Value, Suffix, Prefix, Start, End          hexBytes
	Keys                                            []hexBytes
	Condition, If                                   any
	RequestID                                       string `json:"request_id"`
	KeysOnly                                        bool   `json:"keys_only"`
	Reverse                                         bool
	FromStart                                       bool `json:"from_start"`
	Expiries                                        bool
	TTL                                             any
	By, Timeout, Wait                               int64
	Times, Limit                                    int
	Operations                                      []goCall
}

type hexBytes []byte

func (b *hexBytes) UnmarshalText(text []byte) (err error) {
	*b, err = hex.AppendDecode([]byte{}, text)
	return err
}

// goDriver is the driver of the Go client.
type goDriver struct {
	authority string
	connects  map[string]goCall
	clients   map[string]*client.Client
	locks     []*client.Lock
	mirror    *client.Mirror
	next      func() (client.Change, error, bool)
	seen      map[client.Version]bool
	version   client.Version
	cleanups  []func()
}

func driveGoClient(ctx context.Context, calls io.Reader, answers io.Writer, authority string) error {
	d := &goDriver{authority: authority, connects: map[string]goCall{}, clients: map[string]*client.Client{}}
	defer func() {
		for _, cleanup := range d.cleanups {
			cleanup()
		}
	}()
	for in := json.NewDecoder(calls); in.More(); {
		var c goCall
		if err := in.Decode(&c); err != nil {
			return err
		}
		var answer string
		var err error
		for i := 0; i < max(1, c.Times) && err == nil; i++ {
			answer, err = d.run(ctx, c)
		}
		if err != nil {
			answer = "error " + reasonOf(err) + " # " + err.Error()
		}
		fmt.Fprintln(answers, cmp.Or(answer, "ok"))
	}
	return nil
}

func reasonOf(err error) string {
	e, _ := errors.AsType[*client.Error](err)
	switch {
	case errors.Is(err, client.ErrNoCluster):
		return "NOT_REACHABLE"
	case errors.Is(err, client.ErrNotFound):
		return "KEY_NOT_FOUND"
	case e != nil && e.Present != nil:
		return fmt.Sprintf("%s <%x>", e.Reason, e.Present.Value)
	case e != nil:
		return e.Reason
	case errors.Is(err, client.ErrInvalidArgument):
		return "BAD_REQUEST"
	}
	return "without a reason"
}

func (d *goDriver) run(ctx context.Context, c goCall) (string, error) {
	switch c.Call {
	case "connect": // the others connect with their first call
		d.connects[c.Client] = c
		return "", nil
	case "renew":
		return "", d.locks[len(d.locks)-1].Renew(ctx)
	case "release":
		return "", d.locks[len(d.locks)-1].Release(ctx)
	case "change":
		return d.change()
	case "mirrored":
		for range d.mirror.Changes(ctx) {
			if r, _ := d.mirror.Get(c.Key); string(r.Value) == string(c.Value) {
				break
			}
		}
		var keys []string
		for r := range d.mirror.All() {
			keys = append(keys, fmt.Sprintf("<%x>", r.Key))
		}
		return strings.Join(keys, " "), nil
	}
	db, err := d.connect(ctx, d.connects[c.Client])
	if err != nil {
		return "", err
	}
	return d.use(ctx, db, c)
}

func (d *goDriver) connect(ctx context.Context, c goCall) (*client.Client, error) {
	if db := d.clients[c.Client]; db != nil {
		return db, nil
	}
	timeout := time.Duration(c.Timeout) * time.Millisecond
	options := []client.Option{client.WithNamespace(c.Namespace), client.WithTimeout(timeout), client.WithPatience(timeout)}
	if c.Namespace == "shop" { // of the secure cluster
		if options = append(options, client.WithTLSFiles("", "", d.authority)); c.Token != "" {
			options = append(options, client.WithToken(c.Token))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	db, err := client.New(ctx, c.Endpoints, options...)
	if err == nil {
		d.clients[c.Client], d.cleanups = db, append(d.cleanups, func() { db.Close() })
	}
	return db, err
}

func (d *goDriver) use(ctx context.Context, db *client.Client, c goCall) (_ string, err error) {
	options, keys := d.options(c), client.Range{Prefix: c.Prefix, Start: c.Start, End: c.End, Limit: c.Limit, KeysOnly: c.KeysOnly}
	var number client.Number
	switch c.Call {
	case "get":
		v, err := db.Get(ctx, c.Key, options...)
		if errors.Is(err, client.ErrNotFound) {
			return "none", nil
		}
		return shown(v.Value, v.ExpiresAt), err
	case "get_all":
		var all [][]byte
		for _, key := range c.Keys {
			all = append(all, key)
		}
		values, err := db.GetAll(ctx, all, options...)
		answers := make([]string, len(values))
		for i, v := range values {
			if answers[i] = shown(v.Value, v.ExpiresAt); v.Value == nil {
				answers[i] = "none"
			}
		}
		return strings.Join(answers, " "), err
	case "put":
		r, err := db.Put(ctx, c.Key, c.Value, options...)
		d.version = cmp.Or(r.Version, d.version)
		return "", err
	case "delete":
		_, err = db.Delete(ctx, c.Key, options...)
	case "set_ttl":
		_, err = db.SetTTL(ctx, c.Key, c.ttl(), options...)
	case "increment":
		number, err = db.Increment(ctx, c.Key, c.By, options...)
		return fmt.Sprint(number.Value), err
	case "append":
		number, err = db.Append(ctx, c.Key, c.Suffix, options...)
		return fmt.Sprint(number.Value), err
	case "transaction":
		return d.transaction(ctx, db, c)
	case "scan":
		return scanned(db.Scan(ctx, keys, options...))
	case "lock":
		return d.lock(ctx, db, c)
	case "watch":
		next, stop := iter.Pull2(db.Watch(ctx, keys, options...))
		d.next, d.seen, d.cleanups = next, map[client.Version]bool{}, append(d.cleanups, stop)
	case "mirror":
		d.mirror, err = db.Mirror(ctx, keys, options...)
	default:
		err = errors.New("unknown call")
	}
	return "", err
}

func (d *goDriver) options(c goCall) (all []client.CallOption) {
	add := func(given bool, option client.CallOption) {
		if given {
			all = append(all, option)
		}
	}
	millis, _, _ := strings.Cut(c.RequestID, ".")
	first, _ := strconv.ParseInt(millis, 10, 64) // 0 if there is none
	add(c.RequestID != "", client.RequestID(c.RequestID, time.UnixMilli(first)))
	add(c.TTL != nil, client.TTL(c.ttl()))
	add(c.W != "", client.W(c.W))
	add(c.R != "", client.R(c.R))
	add(c.Reverse, client.Reverse())
	add(c.FromStart, client.FromStart())
	add(c.Expiries, client.Expiries())
	add(c.Condition != nil, d.condition(c.Condition))
	return all
}

func (c goCall) ttl() time.Duration {
	if c.TTL == "keep" {
		return client.KeepTTL
	}
	millis, _ := c.TTL.(float64)
	return time.Duration(millis) * time.Millisecond
}

func onValue(c object) client.CallOption {
	if text, ok := c["value"].(string); ok {
		value, _ := hex.DecodeString(text) // convert has written it
		return client.IfEquals(value)
	}
	least, noLeast := strconv.ParseInt(fmt.Sprint(c["least"]), 10, 64)
	most, noMost := strconv.ParseInt(fmt.Sprint(c["most"]), 10, 64)
	switch {
	case noMost != nil:
		return client.IfAtLeast(least)
	case noLeast != nil:
		return client.IfAtMost(most)
	}
	return client.IfBetween(least, most)
}

func (d *goDriver) condition(given any) client.CallOption {
	if c, ok := given.(object); ok {
		return onValue(c)
	}
	text, _ := given.(string)
	switch text {
	case "":
		return nil
	case "absent":
		return client.IfAbsent()
	case "present":
		return client.IfPresent()
	case "last":
		return client.IfVersion(d.version)
	}
	v, _ := client.ParseVersion(text) // the client refuses the zero version
	return client.IfVersion(v)
}

func (d *goDriver) transaction(ctx context.Context, db *client.Client, c goCall) (string, error) {
	ops := make([]client.Operation, len(c.Operations))
	for i, op := range c.Operations {
		ops[i] = client.Operation{
			Key: op.Key, Value: op.Value, TTL: op.ttl(), By: op.By, If: d.condition(cmp.Or(op.Condition, op.If)), Delete: op.Operation == "delete",
			Check: op.Operation == "check", Increment: strings.HasPrefix(op.Operation, "incr"), Append: op.Operation == "append",
		}
	}
	done, err := db.Commit(ctx, ops, d.options(c)...)
	numbers := make([]string, len(done.Numbers))
	for i, n := range done.Numbers {
		if numbers[i] = "none"; ops[i].Increment || ops[i].Append {
			numbers[i] = fmt.Sprint(n)
		}
	}
	return strings.Join(numbers, " "), err
}

func (d *goDriver) lock(ctx context.Context, db *client.Client, c goCall) (string, error) {
	acquire := db.Lock
	if c.Wait == 0 {
		acquire = db.TryLock
	}
	lock, err := acquire(ctx, c.Key, c.ttl())
	if err != nil {
		return "", err
	}
	if len(d.locks) > 0 && d.locks[len(d.locks)-1].Token() >= lock.Token() {
		return "the token has not grown", nil
	}
	d.locks = append(d.locks, lock)
	return "", nil
}

func (d *goDriver) change() (string, error) {
	for {
		c, err, _ := d.next()
		switch {
		case err != nil:
			return "", err
		case c.Kind == client.Expired:
			return fmt.Sprintf("expired <%x> %s", c.Key, shown(nil, c.ExpiresAt)), nil
		case c.Key == nil || d.seen[c.Version]:
			continue
		}
		d.seen[c.Version] = true
		switch {
		case c.Kind == client.Deleted:
			return fmt.Sprintf("del <%x> <>", c.Key), nil
		case c.WithoutValue:
			return fmt.Sprintf("put <%x> without value", c.Key), nil
		}
		return fmt.Sprintf("put <%x> %s", c.Key, shown(c.Value, c.ExpiresAt)+c.Type), nil
	}
}

func scanned(records iter.Seq2[client.Record, error]) (string, error) {
	var keys [][]byte
	size := 0
	for r, err := range records {
		if err != nil {
			return "", err
		}
		keys, size = append(keys, r.Key), size+len(r.Value)
	}
	if keys == nil {
		return "0", nil
	}
	return fmt.Sprintf("%d <%x> <%x> %d", len(keys), keys[0], keys[len(keys)-1], size), nil
}

func shown(value []byte, expiresAt time.Time) string {
	if expiresAt.IsZero() {
		return fmt.Sprintf("<%x>", value)
	}
	return fmt.Sprintf("<%x> expires", value)
}
