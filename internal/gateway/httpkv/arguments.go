package httpkv

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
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
		case "snapshot":
			var at client.Snapshot
			at, err = client.ParseSnapshot(text)
			a.options = append(a.options, client.At(at))
		case "ttl":
			a.ttl, err = parseTTL(text)
			a.options = append(a.options, client.TTL(a.ttl))
		case "timeout":
			if a.timeout, err = parse.Duration(text); err != nil || a.timeout <= 0 {
				err = badRequest("timeout", "timeout %.32q: want a time above 0 with its unit, such as 500ms or 10s", text)
			}
		}
		if err != nil {
			return a, err
		}
	}
	return a, nil
}

func parseTTL(text string) (time.Duration, error) {
	switch d, err := parse.Duration(text); {
	case text == "never":
		return client.Never, nil
	case text == "keep":
		return client.KeepTTL, nil
	case err == nil && d < time.Millisecond, strings.HasPrefix(text, "-"):
		return 0, badRequest("ttl", "ttl %.32q must be above 0, and at least 1ms: for a value that does not expire, use never", text)
	case err != nil:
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
	tries, err := x.readTries()
	if err != nil {
		return a, err
	}
	if tries != nil {
		a.options = append(a.options, tries)
	}
	once, err := x.readRepetition()
	if once != nil {
		a.options = append(a.options, once)
	}
	return a, err
}
