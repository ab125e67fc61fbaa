package engine

import (
	"slices"
	"strings"
)

// ttl serves TTL, PTTL, EXPIRETIME and PEXPIRETIME.
func ttl(c *call) any {
	row := c.get(c.args[1])
	millis := row.ExpiresAt
	switch {
	case row.Value == nil:
		return -2
	case millis == 0:
		return -1
	case strings.HasSuffix(c.Name, "ttl"):
		millis = max(0, millis-c.now())
	}
	if c.Name[0] == 'p' {
		return millis
	}
	return millis/1000 + millis%1000/500
}

// expire serves EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT.
func expire(c *call) any {
	only := map[string]bool{}
	for _, word := range c.args[3:] {
		option := strings.ToLower(string(word))
		require(slices.Contains([]string{"nx", "xx", "gt", "lt"}, option), "ERR Unsupported option "+string(word))
		only[option] = true
	}
	require(!only["nx"] || len(only) == 1, "ERR NX and XX, GT or LT options at the same time are not compatible")
	require(!only["gt"] || !only["lt"], "ERR GT and LT options at the same time are not compatible")
	expiry, at := c.moment(c.args[2], c.Name[0] != 'p', !strings.HasSuffix(c.Name, "at"))
	if len(only) > 0 {
		row := c.get(c.args[1])
		if old := row.ExpiresAt; row.Value == nil || only["nx"] && old != 0 || only["xx"] && old == 0 || only["gt"] && (old == 0 || at <= old) || only["lt"] && old != 0 && at >= old {
			return false
		}
	}
	return c.setExpiry(expiry, at <= c.now())
}

// setExpiry changes when the value of the command's key expires, and reports whether there is one.
func (c *call) setExpiry(expiry Expiry, past bool) bool {
	if past {
		return c.operate(Operation{Verb: Delete, When: IfPresent, Key: c.args[1]})[0].Done
	}
	return c.operate(Operation{Verb: Expire, Key: c.args[1], Expiry: expiry})[0].Done
}

func persist(c *call) any { return c.get(c.args[1]).ExpiresAt != 0 && c.setExpiry(Never, false) }
