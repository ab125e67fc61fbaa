package httpkv

import (
	"cmp"
	"errors"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/fault"
	"github.com/kvasirdb/kvasir/internal/spelling"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Headers by which clients repeat writes safely: see DESIGN.md.
const (
	clockHeader   = "Kvasir-Clock"
	startByHeader = "Kvasir-Start-By"
	onceHeader    = "Idempotency-Key"
)

// arguments are what the parameters and headers of a request say.
type arguments struct {
	options      []client.CallOption
	timeout, ttl time.Duration
	// condition is not nil if there is one. It is only for checking rights, so it does not say which.
	condition *kvv1.Condition
}

// readArguments reads the parameters that several operations have.
func (x *exchange) readArguments() (a arguments, err error) {
	a = arguments{options: append(make([]client.CallOption, 0, 4), client.Namespace(x.namespace)), timeout: defaultTimeout}
	for name, values := range x.query {
		switch text := values[0]; name {
		case "w":
			a.options = append(a.options, client.W(text))
		case "r":
			a.options = append(a.options, client.R(text))
		case "ttl":
			a.ttl, err = parseTTL(text)
			a.options = append(a.options, client.TTL(a.ttl))
		case "timeout":
			if a.timeout, err = spelling.Duration(text); err != nil || a.timeout <= 0 {
				err = badRequest("timeout", "timeout %.32q: want a time with its unit, such as 500ms or 10s", text)
			}
		}
		if err != nil {
			return a, err
		}
	}
	return a, nil
}

func parseTTL(text string) (time.Duration, error) {
	switch d, err := spelling.Duration(text); {
	case text == "never":
		return client.Never, nil
	case text == "keep":
		return client.KeepTTL, nil
	case err != nil || d < time.Millisecond:
		return 0, badRequest("ttl", "ttl %.32q: want a time with its unit, such as 500ms, 30s or 7d, or never, or keep", text)
	default:
		return d, nil
	}
}

// flag reads a parameter that is true or false. Without a value it is true.
func (x *exchange) flag(name string) (bool, error) {
	if !x.query.Has(name) {
		return false, nil
	}
	on, err := strconv.ParseBool(cmp.Or(x.query.Get(name), "true"))
	if err != nil {
		return false, badRequest(name, "%s %.32q: want true or false", name, x.query.Get(name))
	}
	return on, nil
}

// readWriteArguments reads the headers of a write, too. It comes after the body, which may arrive late.
func (x *exchange) readWriteArguments() (a arguments, err error) {
	if a, err = x.readArguments(); err != nil {
		return a, err
	}
	when, err := x.readCondition()
	if err != nil {
		return a, err
	}
	if when != nil {
		a.options, a.condition = append(a.options, when), &kvv1.Condition{}
	}
	once, err := x.readRepetition()
	if once != nil {
		a.options = append(a.options, once)
	}
	return a, err
}

// readCondition returns nil if there is none. A condition that Kvasir cannot judge is refused: ignored, it would let the write
// replace what it protects.
func (x *exchange) readCondition() (client.CallOption, error) {
	match, noneMatch := x.r.Header.Values("If-Match"), x.r.Header.Values("If-None-Match")
	switch {
	case len(match)+len(noneMatch) > 1 || x.r.Header.Values("If-Unmodified-Since") != nil:
		return nil, badRequest("condition", "a write can have one condition: If-Match with one version or *, or If-None-Match: *")
	case len(noneMatch) == 1 && noneMatch[0] == "*":
		return client.IfAbsent(), nil
	case len(noneMatch) == 1:
		return nil, badRequest("condition", "If-None-Match of a write must be *, which means that the key has no value")
	case len(match) == 0:
		return nil, nil
	case match[0] == "*":
		return client.IfPresent(), nil
	}
	// Proxies that compress make tags weak. The version is the same.
	return ifVersion(strings.Trim(strings.TrimPrefix(match[0], "W/"), `"`))
}

func ifVersion(text string) (client.CallOption, error) {
	v, err := client.ParseVersion(text[:min(len(text), 128)])
	if err != nil {
		return nil, badRequest("condition", "%v", err)
	}
	return client.IfVersion(v), nil
}

// readRepetition returns the option that makes it safe for the client to send a write again, or nil if it does not mean to.
func (x *exchange) readRepetition() (client.CallOption, error) {
	id, limit := strings.Trim(x.r.Header.Get(onceHeader), `"`), x.r.Header.Get(startByHeader)
	if limit != "" {
		by, err := strconv.ParseUint(limit, 10, 48)
		if err != nil {
			return nil, badRequest(startByHeader, "%s %.32q: want milliseconds since 1970, by the clock in the header %s", startByHeader, limit, clockHeader)
		}
		now := time.Now() // before the clock is read, so that a pause in between makes the limit earlier
		left := time.Duration(min(int64(by)-x.cfg.Wall(), maxTimeout.Milliseconds())) * time.Millisecond
		switch ns := x.cfg.Topology().Namespace(x.namespace); {
		case id != "" && ns != nil && ns.Conditional: // a late attempt gets the answer of the first one
		case id == "" && x.op.name == "transaction":
			return nil, badRequest(startByHeader, "a transaction cannot be limited by %s: repeat it with an %s", startByHeader, onceHeader)
		case int64(by) < x.cfg.Wall():
			return nil, fault.Errorf(codes.Unavailable, fault.ReasonTooLate, "the write arrived after the time in %s, and nothing was written", startByHeader)
		case id == "" || ns != nil && !ns.Conditional:
			return client.BeginWithinNode(now.Add(left)), nil
		default:
			x.unsureOfNamespace = true
		}
	}
	if id == "" {
		return nil, nil
	}
	millis, random, _ := strings.Cut(id, ".")
	first, err := strconv.ParseUint(millis, 10, 48)
	if err != nil || random == "" {
		return nil, badRequest(onceHeader, "%s %.32q: want MILLISECONDS.RANDOM, with the time of the first attempt, as in %d.k3x9f2", onceHeader, id, x.cfg.Wall())
	}
	return client.RequestID(id, time.UnixMilli(int64(first))), nil
}

// retriable returns the error of a write for its client. If the namespace is so new that this node did not know it, the write had
// the identifier for conditional ones. At the client's next attempt the node knows better.
func (x *exchange) retriable(err error) error {
	if e, ok := errors.AsType[*client.Error](err); ok && x.unsureOfNamespace && e.Reason == fault.ReasonNotConditional {
		return fault.Errorf(codes.Unavailable, fault.ReasonNotReady, "this node has just learned of the namespace, and nothing was written").RetryIn(50 * time.Millisecond)
	}
	return err
}
