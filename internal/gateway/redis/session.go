package redis

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// authenticate checks what a client shows. A password alone is a token, and clients that always send a user call it default.
func (c *call) authenticate(user, password []byte) error {
	switch {
	case len(password) == 0: // the guard would take it for no login, and let the client in by its certificate
		return secure.ErrBadLogin()
	case len(user) == 0, string(user) == "default" && c.cfg.Topology().Access.User("default") == nil:
		return c.logIn(secure.Login{Token: string(password)})
	}
	return c.logIn(secure.Login{User: string(user), Password: string(password)})
}

func auth(c *call) any {
	switch len(c.args) {
	case 2:
		return okOr(c.authenticate(nil, c.args[1]))
	case 3:
		return okOr(c.authenticate(c.args[1], c.args[2]))
	}
	return errSyntax
}

func hello(c *call) any {
	protocol, name := c.protocol(), c.name
	if len(c.args) > 1 {
		n, ok := engine.Integer(c.args[1])
		switch {
		case !ok:
			return engine.Error("ERR Protocol version is not an integer or out of range")
		case n != 2 && n != 3:
			return engine.Error("NOPROTO unsupported protocol version")
		}
		protocol = n
	}
	for i := 2; i < len(c.args); {
		switch option := strings.ToLower(string(c.args[i])); {
		case option == "auth" && i+2 < len(c.args):
			if err := c.authenticate(c.args[i+1], c.args[i+2]); err != nil {
				return errorReply(err)
			}
			i += 3
		case option == "setname" && i+1 < len(c.args):
			if !isName(c.args[i+1]) {
				return badName(c.args[i+1])
			}
			name = string(c.args[i+1])
			i += 2
		default:
			return engine.Errorf("ERR Syntax error in HELLO option '%s'", c.args[i])
		}
	}
	if c.caller == nil {
		return engine.Error("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time")
	}
	c.resp3, c.name = protocol == 3, name
	return engine.Map{"server", "redis", "version", c.cfg.Topology().RedisVersion(), "proto", protocol, "id", c.id, "mode", c.mode(), "role", c.helloRole(), "modules", []any{}}
}

// protocol returns the version of RESP.
func (c *conn) protocol() int64 {
	if c.resp3 {
		return 3
	}
	return 2
}

// isName reports whether a name does not break the lines of CLIENT LIST.
// maxNameBytes bounds the name of a client or its library, which stays in memory as long as the connection.
const maxNameBytes = 4 << 10

func isName(name []byte) bool {
	return len(name) <= maxNameBytes && !slices.ContainsFunc(name, func(b byte) bool { return b < '!' || b > '~' })
}

// badName returns the error for a name that isName has refused.
func badName(name []byte) engine.Error {
	if len(name) > maxNameBytes {
		return engine.Errorf("ERR Client names can have at most %d bytes.", maxNameBytes)
	}
	return "ERR Client names cannot contain spaces, newlines or special characters."
}

func quit(c *call) any {
	c.done = true
	return engine.OK
}

func reset(c *call) any {
	c.unsubscribeAll()
	c.stopTracking()
	c.stopMonitoring()
	c.push()
	c.replies, c.libraryVersion, c.capabilities = repliesOn, "", ""
	c.resp3, c.name, c.library, c.chosen, c.database = false, "", "", "", 0
	c.selectFailed = false
	c.imports = hashImports{}
	c.endTransaction()
	c.forget()
	return engine.Status("RESET")
}

const errSelectFailed engine.Error = "ERR the command was not executed, because the last SELECT was refused: SELECT a namespace that you may use"

// namespaceOf returns the name of the namespace that is a database other than 0.
func namespaceOf(t *topology.Topology, number string) string {
	if number == topology.PlaygroundDatabase && t.Namespace(number) == nil && t.Playground() != nil {
		return topology.PlaygroundNamespace
	}
	return number
}

// databaseOf returns what to give to SELECT for a namespace: a number if it has one, because libraries accept nothing else.
func databaseOf(t *topology.Topology, namespace string) string {
	if namespaceOf(t, topology.PlaygroundDatabase) == namespace {
		return topology.PlaygroundDatabase
	}
	return namespace
}

// databaseNamed returns the database of the caller's home that has a name, or false if there is none. Namespaces keep their numbers.
func (c *conn) databaseNamed(name string) (database.Number, bool) {
	t := c.cfg.Topology()
	home, _ := c.caller.Home(t)
	n, ok := database.Parse(name)
	return n, ok && (n == 0 || t.Namespace(namespaceOf(t, name)) == nil && database.In(t.Namespace(home)))
}

// selectNamespace serves SELECT.
func selectNamespace(c *call) any {
	wanted := string(c.args[1])
	if n, ok := c.databaseNamed(wanted); ok {
		c.chosen, c.database, c.located, c.selectFailed = "", n, nil, false
		return engine.OK
	}
	t := c.cfg.Topology()
	name := namespaceOf(t, wanted)
	if t.Namespace(name) == nil || !c.caller.Uses(t, name) { // others do not learn whether it exists
		text := fmt.Sprintf("ERR there is no namespace %q that you may use: an operator can let you in with kvctl user grant, or make it with kvctl namespace create %s --redis", wanted, parse.ShellWord(wanted))
		if ns := c.playground(t); ns != nil {
			text += fmt.Sprintf("; to use namespace %s, SELECT %s", ns.Name, databaseOf(t, ns.Name))
		}
		return engine.Error(text)
	}
	c.chosen, c.database, c.located, c.selectFailed = name, 0, nil, false
	return engine.OK
}

func unknownSubcommand(args [][]byte) engine.Error {
	if why := engine.MissingSubcommand(args); why != "" {
		return why
	}
	return engine.Errorf("ERR unknown subcommand '%s'. Try %s HELP.", args[1][:min(len(args[1]), 128)], strings.ToUpper(string(args[0])))
}

// mostSleep bounds DEBUG SLEEP.
const mostSleep = time.Minute

// debug serves DEBUG SLEEP, with which people try what their program does when an answer is late. Others do not wait.
func debug(c *call) any {
	if !strings.EqualFold(string(c.args[1]), "sleep") || len(c.args) != 3 {
		return unknownSubcommand(c.args)
	}
	seconds, err := strconv.ParseFloat(string(c.args[2]), 64)
	if err != nil || !(seconds >= 0) {
		return engine.Error(engine.ErrNotAFloat)
	}
	select {
	case <-time.After(time.Duration(min(seconds, mostSleep.Seconds()) * float64(time.Second))):
	case <-c.ctx.Done():
	case <-c.stopping.Done():
	}
	return engine.OK
}
