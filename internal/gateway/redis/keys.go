package redis

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

func exists(c *call) {
	if c.inStepOfItsOwn(c.args[1:]) {
		return
	}
	c.count(c.args[1:], func(c *call, key []byte) (bool, error) {
		rec, err := c.read(key)
		return rec != nil, err
	})
}

// count answers with the first error of is, or for how many keys it is true.
func (c *call) count(keys [][]byte, is func(c *call, key []byte) (bool, error)) {
	var n atomic.Int64
	errs := make([]error, len(keys))
	c.each(keys, func(c *call, i int, key []byte) {
		yes, err := is(c, key)
		if errs[i] = err; yes {
			n.Add(1)
		}
	})
	c.numberOr(n.Load(), first(errs))
}

func del(c *call) {
	ns := c.cfg.Topology().Namespace(c.namespace)
	keys := distinct(c.args[1:]) // a key that is named twice is deleted once
	if c.inStepOfItsOwn(keys) {
		return
	}
	c.count(keys, func(c *call, key []byte) (bool, error) {
		if ns == nil || ns.Conditional {
			err := c.remove(key, condition{present: true})
			if errors.Is(err, client.ErrConflict) {
				return false, nil
			}
			return err == nil, err
		}
		rec, err := c.read(key)
		if err != nil || rec == nil {
			return false, err
		}
		return true, c.remove(key, condition{})
	})
}

// delifeq deletes a key if it has a value. So a lock is released by its holder alone.
func delifeq(c *call) {
	if !c.conditional() {
		return
	}
	c.editValue(func(old *client.Record) edit {
		if string(old.Value) == string(c.args[2]) {
			return edit{verb: deletes}
		}
		return edit{}
	})
}

// editValue edits the command's key if it has a value, and answers whether it has changed anything.
// REQUIRES: the namespace is conditional.
func (c *call) editValue(decide func(old *client.Record) edit) {
	var last edit
	err := c.edit(c.args[1], func(old *client.Record) (edit, error) {
		if last = (edit{}); old != nil {
			last = decide(old)
		}
		return last, nil
	})
	if err != nil {
		c.fail(err)
		return
	}
	c.yes(last.verb != leaves)
}

func typeOf(c *call) {
	rec, err := c.read(c.args[1])
	switch {
	case err != nil:
		c.fail(err)
	case rec == nil:
		c.status("none")
	default:
		c.status(c.typeOf(rec.Value).String())
	}
}

// ttl serves TTL, PTTL, EXPIRETIME and PEXPIRETIME.
func ttl(c *call) {
	rec, err := c.read(c.args[1])
	switch {
	case err != nil:
		c.fail(err)
		return
	case rec == nil:
		c.number(-2)
		return
	case rec.ExpiresAt.IsZero():
		c.number(-1)
		return
	}
	name, millis := c.def.name, rec.ExpiresAt.UnixMilli()
	if strings.HasSuffix(name, "ttl") {
		millis = max(0, millis-time.Now().UnixMilli())
	}
	if name[0] != 'p' {
		millis = (millis + 500) / 1000
	}
	c.number(millis)
}

// expire serves EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT.
func expire(c *call) {
	name := c.def.name
	only := map[string]bool{}
	for _, a := range c.args[3:] {
		switch option := strings.ToLower(string(a)); option {
		case "nx", "xx", "gt", "lt":
			only[option] = true
		default:
			c.refuse("ERR Unsupported option " + string(a))
			return
		}
	}
	switch {
	case only["nx"] && len(only) > 1:
		c.refuse("ERR NX and XX, GT or LT options at the same time are not compatible")
		return
	case only["gt"] && only["lt"]:
		c.refuse("ERR GT and LT options at the same time are not compatible")
		return
	}
	at, ok := c.moment(c.args[2], name[0] != 'p', !strings.HasSuffix(name, "at"), true)
	if !ok || !c.conditional() {
		return
	}
	at = max(at, 0) // all times before 1970 have passed
	if left := at - time.Now().UnixMilli(); len(only) == 0 && left > 0 {
		err := c.expire(c.args[1], duration(left), condition{})
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			c.fail(err)
			return
		}
		c.yes(err == nil)
		return
	}
	c.editValue(func(old *client.Record) edit {
		if !permits(only, old.ExpiresAt, at) {
			return edit{}
		}
		left := at - time.Now().UnixMilli()
		if left <= 0 {
			return edit{verb: deletes}
		}
		return edit{verb: expires, ttl: duration(left)}
	})
}

// permits reports whether the options of EXPIRE let a value expire at a time, given when it expires now.
func permits(only map[string]bool, now time.Time, at int64) bool {
	never := now.IsZero()
	return !(only["nx"] && !never || only["xx"] && never ||
		only["gt"] && (never || at <= now.UnixMilli()) || only["lt"] && !never && at >= now.UnixMilli())
}

func persist(c *call) {
	if !c.conditional() {
		return
	}
	c.editValue(func(old *client.Record) edit {
		if old.ExpiresAt.IsZero() {
			return edit{}
		}
		return edit{verb: expires, ttl: client.Never}
	})
}

func keys(c *call) {
	like, size := c.args[1], 0
	var found [][]byte
	_, err := c.scanKeys(glob.Literal(like), nil, 0, func(key []byte) bool {
		if glob.Matches(like, key) {
			found, size = append(found, key), size+len(key)+16
		}
		return size <= maxReplyBytes
	})
	switch {
	case err != nil:
		c.fail(err)
	case size > maxReplyBytes:
		c.refuse(fmt.Sprintf("ERR the keys have more than %d MiB together: use SCAN", maxReplyBytes>>20))
	case c.counts(size):
		c.array(len(found))
		for _, key := range found {
			c.bytes(key)
		}
	}
}

func dbsize(c *call) {
	n := int64(0)
	_, err := c.scanKeys(nil, nil, 0, func([]byte) bool { n++; return true })
	c.numberOr(n, err)
}

// sampled is how many keys RANDOMKEY chooses from.
const sampled = 1000

func randomkey(c *call) {
	var chosen []byte
	n := 0
	if _, err := c.scanKeys(nil, nil, sampled, func(key []byte) bool {
		if n++; rand.IntN(n) == 0 {
			chosen = key
		}
		return true
	}); err != nil {
		c.fail(err)
		return
	}
	if chosen == nil {
		c.null()
		return
	}
	c.bytes(chosen)
}

func flushdb(c *call) {
	if len(c.args) > 2 || len(c.args) == 2 && !isFlushMode(c.args[1]) {
		c.refuse(errSyntax)
		return
	}
	c.okOr(c.clear())
}

func isFlushMode(word []byte) bool {
	return strings.EqualFold(string(word), "async") || strings.EqualFold(string(word), "sync")
}
