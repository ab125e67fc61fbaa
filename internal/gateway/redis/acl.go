package redis

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// defaultUser is what Redis calls a client that has not logged in.
const defaultUser = "default"

// acl serves the subcommands of ACL that do not depend on the rules of Redis.
func acl(c *call) any {
	what := strings.ToLower(string(c.args[1]))
	switch {
	case len(c.args) > 3:
		return engine.Errorf("ERR unknown subcommand or wrong number of arguments for '%s'. Try ACL HELP.", c.args[1])
	case what == "whoami":
		return cmp.Or(c.caller.Who().User, defaultUser)
	case what == "users":
		t := c.cfg.Topology()
		if err := c.caller.Keeps(t, "ListUsers", "", topology.Operate); err != nil {
			return errorReply(err)
		}
		return topology.Convert(t.Access.Users(), func(u *topology.User) any { return u.Name })
	case what == "genpass":
		return generatePassword(c.args[2:])
	case len(c.args) == 2:
		return topology.Convert(categories, func(in category) any { return in.name })
	}
	return commandsIn(c.args[2])
}

const maxPasswordBits = 4096

func generatePassword(args [][]byte) any {
	bits := int64(256)
	if len(args) > 0 {
		var ok bool
		if bits, ok = engine.Integer(args[0]); !ok {
			return errNotAnInteger
		}
	}
	if bits <= 0 || bits > maxPasswordBits {
		return engine.Errorf("ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to %d", maxPasswordBits)
	}
	random := make([]byte, (bits+7)/8)
	rand.Read(random)
	return hex.EncodeToString(random)[:(bits+3)/4]
}
