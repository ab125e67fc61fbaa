package redis

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// This file serves CLIENT.

// clientState is what others may read of a connection. Only commands of the connection change it, and each replaces it.
type clientState struct {
	User, Namespace, Name, Library                        string
	Database, Protocol, Channels, Patterns, ShardChannels int32
	Redirect                                              int64
	LibraryVersion, Capabilities                          string
	Monitors                                              bool
}

// activity is what changes with each command. Others may read it.
type activity struct {
	command                                atomic.Pointer[engine.Command]
	blocked                                atomic.Bool
	lastSeconds                            atomic.Int64
	queued, queuedBytes                    atomic.Int32
	input, inputBuffer, arguments, replies atomic.Int32
	// unblock is set while the client waits for keys.
	unblock atomic.Pointer[context.CancelCauseFunc]
}

// showState has others see what the client has set.
func (c *conn) showState() {
	c.locate()
	s := &clientState{Namespace: c.namespace, Name: c.name, Library: c.library, Database: int32(c.database.Index()), Protocol: int32(c.protocol()), Redirect: c.redirection()}
	s.LibraryVersion, s.Capabilities, s.Monitors = c.libraryVersion, c.capabilities, c.monitoring != nil
	if c.caller != nil {
		s.User = c.caller.Who().User
	}
	if c.chosen != "" {
		n, err := strconv.ParseInt(databaseOf(c.located, c.chosen), 10, 32)
		if s.Database = int32(n); err != nil {
			s.Database = -1
		}
	}
	s.ShardChannels = int32(c.listener.shardCount())
	s.Channels, s.Patterns = int32(len(c.listener.of(false)))-s.ShardChannels, int32(len(c.listener.of(true)))
	c.state.Store(s)
}

// showActivity has others see that a command begins, or that the client has got its replies.
func (c *conn) showActivity(args [][]byte) {
	a, size, queued, queuedBytes := &c.activity, 0, -1, 0
	if args != nil {
		a.command.Store(engine.Find(args))
	}
	for _, word := range args {
		size += len(word)
	}
	if c.queue != nil {
		queued, queuedBytes = len(c.queue.commands), c.transactionBytes
	}
	a.lastSeconds.Store(time.Now().Unix())
	a.queued.Store(int32(queued))
	a.queuedBytes.Store(int32(queuedBytes))
	a.input.Store(int32(c.in.end - c.in.start))
	a.inputBuffer.Store(int32(len(c.in.buf)))
	a.arguments.Store(int32(size))
	a.replies.Store(int32(cap(c.out)))
}

// blocks counts the client as blocked until the function is called. It gives up its turn, which the command that it waits for may need.
func (c *conn) blocks() (end func()) {
	c.endTurn()
	c.blocked.Add(1)
	c.activity.blocked.Store(true)
	return func() {
		c.blocked.Add(-1)
		c.activity.blocked.Store(false)
	}
}

// describe may be called by any goroutine.
func (c *conn) describe() *roster.Client {
	s, a := c.state.Load(), &c.activity
	return &roster.Client{
		Id: c.id, Address: c.transport.RemoteAddr().String(), LocalAddress: c.transport.LocalAddr().String(), User: s.User, Namespace: s.Namespace, Database: s.Database,
		Name: s.Name, Library: s.Library, Protocol: s.Protocol, Channels: s.Channels, Patterns: s.Patterns, ShardChannels: s.ShardChannels, Redirect: s.Redirect,
		LibraryVersion: s.LibraryVersion, Capabilities: s.Capabilities, Monitors: s.Monitors,
		Queued: a.queued.Load(), Blocked: a.blocked.Load(), LastCommand: cmp.Or(a.command.Load(), &engine.Command{Name: "NULL"}).Name,
		AgeSeconds: int64(time.Since(c.begun).Seconds()), IdleSeconds: time.Now().Unix() - a.lastSeconds.Load(),
		InputBytes: int64(a.input.Load()), InputBufferBytes: int64(a.inputBuffer.Load()), ArgumentBytes: int64(a.arguments.Load()),
		QueuedBytes: int64(a.queuedBytes.Load()), OutputBufferBytes: int64(a.replies.Load()),
	}
}

func (s *Server) find(id int64) *conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.clients[id]
}

func (s *Server) everyClient() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.mu.clients))
}

// describePort answers the roster.
func (s *Server) describePort(r *roster.Request) *roster.Port {
	p := &roster.Port{}
	if s.stopping.Err() == nil {
		p.Address = s.cfg.Transport.Ports.Addresses[port.Redis]
		p.SentinelAddress, p.ReplicaAddress, p.ClusterAddress = s.cfg.SentinelAddress, s.cfg.ReplicaAddress, s.cfg.ClusterAddress
	}
	if r.GetList() {
		p.Clients = topology.Convert(s.everyClient(), (*conn).describe)
	}
	for _, id := range r.GetKill() {
		if c := s.find(id); c != nil {
			p.Clients = append(p.Clients, c.describe())
			c.in.accepted.Close()
		}
	}
	return p
}

// rosterTimeout is how long the other nodes may take to list their clients.
const rosterTimeout = 2 * time.Second

// askAll returns the clients of all nodes that the caller may know of: those in the namespaces that it may use.
func (c *call) askAll(r *roster.Request) (all []*roster.Client, _ engine.Error) {
	ctx, cancel := context.WithTimeout(c.ctx, rosterTimeout)
	defer cancel()
	ports, late := c.cfg.Roster.Ask(ctx, r, func(uint64) bool { return true })
	if late {
		return nil, "TRYAGAIN a node has not answered for its clients: see kvctl health"
	}
	t := c.cfg.Topology()
	for _, p := range ports {
		all = append(all, p.GetClients()...)
	}
	all = slices.DeleteFunc(all, func(other *roster.Client) bool {
		return other.GetId() != c.id && !c.caller.Uses(t, other.GetNamespace())
	})
	slices.SortFunc(all, func(a, b *roster.Client) int { return cmp.Compare(a.GetId(), b.GetId()) })
	return all, ""
}

func typeOfClient(c *roster.Client) string {
	if c.GetChannels()+c.GetPatterns()+c.GetShardChannels() > 0 {
		return "pubsub"
	}
	return "normal"
}

func (c *call) listClients() any {
	filter, refused := parseClientFilter(c.args[2:], false)
	if refused != "" {
		return refused
	}
	all, refused := c.askAll(&roster.Request{List: true})
	if refused != "" {
		return refused
	}
	var lines strings.Builder
	for _, one := range filter.apply(all, c.id) {
		lines.WriteString(lineOf(one))
	}
	return engine.Verbatim(lines.String())
}

// mayDisturb returns why the caller may not kill or unblock a client, or "". That takes the right to write in the namespace of the client,
// unless it has the same user.
func (c *call) mayDisturb(other *roster.Client, method string) (refused engine.Error) {
	if other.GetUser() != c.caller.Who().User {
		_, refused = c.channelsOf(other.GetNamespace(), method, []byte(other.GetAddress()), topology.Write)
	}
	return refused
}

func (c *call) killClients() any {
	options, byAddress := c.args[2:], len(c.args) == 3
	if byAddress {
		options = [][]byte{[]byte("addr"), c.args[2]}
	}
	filter, refused := parseClientFilter(options, !byAddress)
	if refused != "" {
		return refused
	}
	all, refused := c.askAll(&roster.Request{List: true})
	if refused != "" {
		return refused
	}
	request, me := &roster.Request{}, 0
	for _, one := range filter.apply(all, c.id) {
		if refused := c.mayDisturb(one, "KillClient"); refused != "" {
			return refused
		}
		if one.GetId() == c.id {
			me = 1
		} else {
			request.Kill = append(request.Kill, one.GetId())
		}
	}
	killed, refused := c.askAll(request)
	switch {
	case refused != "":
		return refused
	case byAddress && len(killed)+me == 0:
		return engine.Error("ERR No such client")
	}
	c.done = me == 1
	if byAddress {
		return engine.OK
	}
	return len(killed) + me
}

func flagsOfClient(c *roster.Client) string {
	flags := ""
	for i, set := range []bool{c.GetMonitors(), typeOfClient(c) == "pubsub", c.GetQueued() >= 0, c.GetBlocked(), c.GetRedirect() >= 0} {
		if set {
			flags += "OPxbt"[i : i+1]
		}
	}
	return cmp.Or(flags, "N")
}

// lineOf returns a line of CLIENT LIST. Some libraries fail if a field is missing, or is not a number. No reply waits in a list, since the
// connection writes each before it goes on.
func lineOf(c *roster.Client) string {
	user := strings.Map(func(r rune) rune {
		if r <= ' ' || r == '=' {
			return '_' // it would end the field
		}
		return r
	}, c.GetUser())
	var line strings.Builder
	for field := range slices.Chunk([]any{
		"id", c.GetId(), "addr", c.GetAddress(), "laddr", c.GetLocalAddress(), "name", c.GetName(), "age", c.GetAgeSeconds(), "idle", c.GetIdleSeconds(), "flags", flagsOfClient(c),
		"db", c.GetDatabase(), "sub", c.GetChannels(), "psub", c.GetPatterns(), "ssub", c.GetShardChannels(), "multi", c.GetQueued(),
		"qbuf", c.GetInputBytes(), "qbuf-free", c.GetInputBufferBytes() - c.GetInputBytes(), "argv-mem", c.GetArgumentBytes(), "multi-mem", c.GetQueuedBytes(),
		"obl", 0, "oll", 0, "omem", c.GetOutputBufferBytes(), "tot-mem", c.GetInputBufferBytes() + c.GetOutputBufferBytes() + c.GetQueuedBytes(), "cmd", c.GetLastCommand(),
		"user", user, "redir", c.GetRedirect(), "resp", c.GetProtocol(), "lib-name", c.GetLibrary(), "lib-ver", c.GetLibraryVersion(),
	}, 2) {
		fmt.Fprintf(&line, " %s=%v", field...)
	}
	return line.String()[1:] + "\n"
}

func clientCommand(c *call) any {
	switch strings.ToLower(string(c.args[1])) {
	case "id":
		return c.id
	case "getname":
		if c.name == "" {
			return nil
		}
		return c.name
	case "setname":
		if !isName(c.args[2]) {
			return badName(c.args[2])
		}
		c.name = string(c.args[2])
	case "setinfo":
		return c.setClientInfo()
	case "capa": // Valkey ignores those that it does not know
		if slices.ContainsFunc(c.args[2:], func(name []byte) bool { return strings.EqualFold(string(name), "redirect") }) {
			c.capabilities = "r"
		}
	case "no-evict", "no-touch":
		if !slices.Contains([]string{"on", "off"}, strings.ToLower(string(c.args[2]))) {
			return errSyntax
		}
	case "unpause": // no client is ever paused
	case "reply":
		return c.setReplyMode()
	case "info":
		me := c.describe()
		me.LastCommand = "client|info"
		return engine.Verbatim(lineOf(me))
	case "list":
		return c.listClients()
	case "kill":
		return c.killClients()
	case "unblock":
		return c.unblockClient()
	case "tracking":
		return c.setTracking()
	case "caching":
		return c.setCaching()
	case "getredir":
		return c.redirection()
	case "trackinginfo":
		return c.trackingInfo()
	}
	return engine.OK
}

func (c *call) setClientInfo() any {
	if !isName(c.args[3]) {
		return badName(c.args[3])
	}
	switch strings.ToLower(string(c.args[2])) {
	case "lib-name":
		c.library = string(c.args[3])
	case "lib-ver":
		c.libraryVersion = string(c.args[3])
	default:
		return engine.Errorf("ERR Unrecognized option '%.128s'", c.args[2])
	}
	return engine.OK
}
