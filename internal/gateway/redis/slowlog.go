package redis

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// logIfSlow adds an entry to the slow log for commands that have run together: one, a transaction after its EXEC, or a part of a pipeline.
func (c *call) logIfSlow(commands [][][]byte, took time.Duration) {
	t := c.cfg.Topology()
	if took < t.Settings.SlowRequest && !c.aborted {
		return
	}
	ns, def, longest := t.Namespace(c.namespace), engine.Find(commands[0]), c.requests.Longest()
	if def == nil || ns == nil || c.caller == nil || !reaches(def) && !def.Has(engine.Publishes) && def.Name != "exec" {
		return
	}
	if traits := def.TraitsOf(commands[0]); traits.Has(engine.Blocks | engine.Sleeps) { // the client has asked to wait
		if took = longest.Took; took < t.Settings.SlowRequest {
			return
		}
	}
	who := c.caller.Who()
	e := slowlog.Entry{
		Ended: time.Now(), Took: max(took, longest.Took), Times: longest.Times, Namespace: ns.ID, Command: strings.ToUpper(def.Name), Script: c.script,
		User: who.User, Address: c.transport.RemoteAddr().String(), Client: c.name, Bytes: len(c.reply), Aborted: c.aborted,
	}
	if len(commands) > 1 && def.Name != "exec" {
		e.Command += fmt.Sprintf(" and %d more", len(commands)-1)
	}
	for _, args := range commands {
		if cmd := engine.Find(args); cmd != nil && cmd.Fits(args) && len(cmd.Keys(args)) > 0 {
			if e.Keys += len(cmd.Keys(args)); e.Key == nil {
				e.Key = cmd.Keys(args)[0]
			}
		}
		for _, word := range args {
			e.Bytes += len(word)
		}
	}
	if reply, failed := bytes.CutPrefix(c.reply, []byte("-")); c.aborted {
		e.Failure = "ABORTED"
	} else if failed && !def.Has(engine.Script) { // a script may put anything there
		e.Failure = strings.ToValidUTF8(string(bytes.Fields(reply[:min(len(reply), 16)])[0]), "")
	}
	c.cfg.SlowLog.Add(e)
}

// slowlogCommand serves SLOWLOG, for the entries that this node has of the connection's namespace.
func slowlogCommand(c *call) any {
	if len(c.args) > 3 {
		return unknownSubcommand(c.args)
	}
	return c.serveSlowLog(c.args[2:])
}

// commandlog serves COMMANDLOG, of whose three logs Kvasir has the one for slow commands.
func commandlog(c *call) any {
	last := len(c.args) - 1
	switch strings.ToLower(string(c.args[last])) {
	case "slow":
		return c.serveSlowLog(c.args[2:last])
	case "large-request", "large-reply":
		return engine.Error("ERR Kvasir logs commands by their time, not by their size: use the type slow, or kvctl slow, which shows the sizes")
	}
	return engine.Error("ERR type should be one of the following: slow, large-request, large-reply")
}

// serveSlowLog serves GET, LEN or RESET. counts has the argument of GET, if there is one.
func (c *call) serveSlowLog(counts [][]byte) any {
	what, right, count := strings.ToLower(string(c.args[1])), topology.Read, int64(10)
	if what == "reset" {
		right = topology.Manage
	}
	if len(counts) > 0 {
		var ok bool
		if count, ok = engine.Integer(counts[0]); !ok || count < -1 {
			return engine.Error("ERR count should be greater than or equal to -1")
		}
	}
	id, entries, refused := c.slowEntries(right)
	switch {
	case refused != "":
		return refused
	case what == "reset":
		c.cfg.SlowLog.Reset(id)
		return engine.OK
	case what == "len":
		return len(entries)
	case count >= 0:
		entries = entries[:min(int64(len(entries)), count)]
	}
	t, reply := c.cfg.Topology(), []any{}
	for _, e := range entries {
		reply = append(reply, []any{int64(e.ID), e.Ended.Unix(), e.Took.Microseconds(), wordsOf(t, &e), e.Address, e.Client})
	}
	return reply
}

// slowEntries checks a right to the connection's namespace, and returns its identifier and its entries, the newest first.
func (c *call) slowEntries(right topology.Rights) (id uint32, _ []slowlog.Entry, _ engine.Error) {
	if err := c.caller.Keeps(c.cfg.Topology(), "GetSlowRequests", c.namespace, right); err != nil {
		return 0, nil, errorReply(err)
	}
	id = c.namespaceID()
	return id, slices.DeleteFunc(c.cfg.SlowLog.Entries(), func(e slowlog.Entry) bool { return e.Namespace != id }), ""
}

// wordsOf returns what stands in the place of an entry's arguments. Programs rely on the six fields of Redis, so the user and the times are
// a last word.
func wordsOf(t *topology.Topology, e *slowlog.Entry) []any {
	words, remarks := []any{e.Command}, e.Describe(e.Took, t.NodeName)
	if e.Script != "" {
		words = append(words, e.Script)
	}
	if more := e.FullKeyBytes - len(e.Key); more > 0 {
		words = append(words, string(e.Key)+"... ("+strconv.Itoa(more)+" more bytes)")
	} else if e.Keys > 0 {
		words = append(words, string(e.Key))
	}
	if e.Failure != "" {
		remarks = e.Failure + "; " + remarks
	}
	if e.User != "" {
		remarks = "user " + e.User + "; " + remarks
	}
	return append(words, "("+remarks+")")
}
