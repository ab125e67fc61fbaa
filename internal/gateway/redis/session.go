package redis

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// version is that of the Redis whose commands and replies these are. Clients look at it to find out what they may use.
const version = "7.0.15"

// passwordOf returns what a client shows. A password alone is a token, and clients that always send a user call it default.
func (c *call) passwordOf(user, password []byte) secure.Login {
	if len(user) == 0 || string(user) == "default" && c.cfg.Topology().Access.User("default") == nil {
		return secure.Login{Token: string(password)}
	}
	return secure.Login{User: string(user), Password: string(password)}
}

func auth(c *call) {
	var login secure.Login
	switch len(c.args) {
	case 2:
		login = c.passwordOf(nil, c.args[1])
	case 3:
		login = c.passwordOf(c.args[1], c.args[2])
	default:
		c.refuse(errSyntax)
		return
	}
	c.okOr(c.logIn(login))
}

func hello(c *call) {
	three, name := c.conn.three, c.name
	if len(c.args) > 1 {
		n, ok := engine.Integer(c.args[1])
		switch {
		case !ok:
			c.refuse("ERR Protocol version is not an integer or out of range")
			return
		case n != 2 && n != 3:
			c.refuse("NOPROTO unsupported protocol version")
			return
		}
		three = n == 3
	}
	for i := 2; i < len(c.args); {
		switch option := strings.ToLower(string(c.args[i])); {
		case option == "auth" && i+2 < len(c.args):
			if err := c.logIn(c.passwordOf(c.args[i+1], c.args[i+2])); err != nil {
				c.fail(err)
				return
			}
			i += 3
		case option == "setname" && i+1 < len(c.args):
			if !c.mayBeName(c.args[i+1]) {
				return
			}
			name = string(c.args[i+1])
			i += 2
		default:
			c.refuse(fmt.Sprintf("ERR Syntax error in HELLO option '%s'", c.args[i]))
			return
		}
	}
	if c.caller == nil {
		c.refuse("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time")
		return
	}
	c.conn.three, c.reply.three, c.name = three, three, name
	c.pairs(7)
	c.text("server")
	c.text("redis")
	c.text("version")
	c.text(version)
	c.text("proto")
	if three {
		c.number(3)
	} else {
		c.number(2)
	}
	c.text("id")
	c.number(c.id)
	c.text("mode")
	c.text("standalone")
	c.text("role")
	c.text("master")
	c.text("modules")
	c.array(0)
}

// mayBeName refuses names that would break the lines of CLIENT LIST.
func (c *call) mayBeName(name []byte) bool {
	if slices.ContainsFunc(name, func(b byte) bool { return b < '!' || b > '~' }) {
		c.refuse("ERR Client names cannot contain spaces, newlines or special characters.")
		return false
	}
	return true
}

func quit(c *call) {
	c.done = true
	c.ok()
}

func reset(c *call) {
	c.unsubscribeAll()
	c.push()
	c.conn.three, c.reply.three, c.name, c.library, c.chosen = false, false, "", "", ""
	c.queue, c.watches, c.selectFailed = nil, nil, false
	c.forget()
	c.status("RESET")
}

const errSelectFailed = "ERR the command was not executed, because the last SELECT was refused: SELECT a namespace that you may use"

// namespaceOf returns the name of the namespace that is a database other than 0.
func namespaceOf(t *topology.Topology, database string) string {
	if database == topology.PlaygroundDatabase && t.Namespace(database) == nil && t.Playground() != nil {
		return topology.PlaygroundNamespace
	}
	return database
}

// databaseOf returns what to give to SELECT for a namespace: a number if it has one, because libraries accept nothing else.
func databaseOf(t *topology.Topology, namespace string) string {
	if namespaceOf(t, topology.PlaygroundDatabase) == namespace {
		return topology.PlaygroundDatabase
	}
	return namespace
}

// selectNamespace serves SELECT. Number 0 is the caller's home; for the others see namespaceOf.
func selectNamespace(c *call) {
	database := string(c.args[1])
	if database == "0" {
		c.chosen, c.located, c.selectFailed = "", nil, false
		c.ok()
		return
	}
	t := c.cfg.Topology()
	name := namespaceOf(t, database)
	if t.Namespace(name) == nil || !c.caller.Uses(t, name) { // others do not learn whether it exists
		text := fmt.Sprintf("ERR there is no namespace %q that you may use: an operator can make it with kvctl namespace create, and let you in with kvctl user grant", database)
		if ns := c.playground(t); ns != nil {
			text += fmt.Sprintf(". To use namespace %s, SELECT %s", ns.Name, databaseOf(t, ns.Name))
		}
		c.refuse(text)
		return
	}
	c.chosen, c.located, c.selectFailed = name, nil, false
	c.ok()
}

func ping(c *call) {
	switch n := len(c.args); {
	case n > 2:
		c.refuse("ERR wrong number of arguments for 'ping' command")
	case c.onlyListens():
		c.array(2)
		c.text("pong")
		c.bytes(bytes.Join(c.args[1:], nil))
	case n == 1:
		c.status("PONG")
	default:
		c.bytes(c.args[1])
	}
}

func echo(c *call) { c.bytes(c.args[1]) }

// now serves TIME.
func now(c *call) {
	t := time.Now()
	c.array(2)
	c.text(strconv.FormatInt(t.Unix(), 10))
	c.text(strconv.Itoa(t.Nanosecond() / 1000))
}

func unknownSubcommand(args [][]byte) string {
	return fmt.Sprintf("ERR unknown subcommand '%s'. Try %s HELP.", args[1][:min(len(args[1]), 128)], strings.ToUpper(string(args[0])))
}

func clientCommand(c *call) {
	n := len(c.args)
	switch what := strings.ToLower(string(c.args[1])); {
	case what == "id" && n == 2:
		c.number(c.id)
	case what == "getname" && n == 2:
		if c.name == "" {
			c.null()
		} else {
			c.text(c.name)
		}
	case what == "setname" && n == 3:
		if c.mayBeName(c.args[2]) {
			c.name = string(c.args[2])
			c.ok()
		}
	case what == "setinfo" && n == 4:
		if !c.mayBeName(c.args[3]) {
			return
		}
		switch strings.ToLower(string(c.args[2])) {
		case "lib-name":
			c.library = string(c.args[3])
		case "lib-ver":
		default:
			c.refuse(fmt.Sprintf("ERR Unrecognized option '%.128s'", c.args[2]))
			return
		}
		c.ok()
	case (what == "no-evict" || what == "no-touch") && n == 3 && !slices.Contains([]string{"on", "off"}, strings.ToLower(string(c.args[2]))):
		c.refuse(errSyntax)
	case (what == "info" || what == "list") && n == 2: // others are shown to operators, not to clients
		c.page(c.describeClient())
	case (what == "no-evict" || what == "no-touch") && n == 3, what == "reply" && n == 3 && strings.EqualFold(string(c.args[2]), "on"),
		what == "tracking" && n == 3 && strings.EqualFold(string(c.args[2]), "off"):
		c.ok()
	default:
		c.refuse(unknownSubcommand(c.args))
	}
}

// config answers CONFIG GET, which programs for monitoring and measuring ask, and CONFIG SET of the setting for events.
func config(c *call) {
	if len(c.args) == 4 && strings.EqualFold(string(c.args[1]), "set") && strings.EqualFold(string(c.args[2]), eventsSetting) {
		c.setEvents(string(c.args[3]))
		return
	}
	if !strings.EqualFold(string(c.args[1]), "get") || len(c.args) < 3 {
		c.refuse("ERR settings are changed with kvctl config set, not with CONFIG")
		return
	}
	values := map[string]string{
		"appendonly": "yes", "save": "", "maxmemory": "0", "maxmemory-policy": "noeviction", "timeout": "0",
		"maxclients": strconv.Itoa(c.most), "proto-max-bulk-len": strconv.Itoa(maxArgumentBytes), eventsSetting: c.eventsValue(),
	}
	maps.DeleteFunc(values, func(name, _ string) bool {
		return !slices.ContainsFunc(c.args[2:], func(like []byte) bool { return glob.Matches(bytes.ToLower(like), []byte(name)) })
	})
	names := slices.Sorted(maps.Keys(values))
	c.pairs(len(names))
	for _, name := range names {
		c.text(name)
		c.text(values[name])
	}
}

// mostSleep bounds DEBUG SLEEP.
const mostSleep = time.Minute

// debug serves DEBUG SLEEP, with which people try what their program does when an answer is late. Others do not wait.
func debug(c *call) {
	if !strings.EqualFold(string(c.args[1]), "sleep") || len(c.args) != 3 {
		c.refuse(unknownSubcommand(c.args))
		return
	}
	seconds, err := strconv.ParseFloat(string(c.args[2]), 64)
	if err != nil || !(seconds >= 0) {
		c.refuse(errNotAFloat)
		return
	}
	select {
	case <-time.After(time.Duration(min(seconds, mostSleep.Seconds()) * float64(time.Second))):
	case <-c.ctx.Done():
	case <-c.stopping.Done():
	}
	c.ok()
}
