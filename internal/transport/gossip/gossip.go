// Package gossip is membership and failure detection by SWIM (Das, Gupta and Motivala, 2002), through hashicorp/memberlist.
// It reports which processes of the cluster are alive, and spreads a few bytes about each. It covers only liveness: the
// topology says what a process owns.
package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/resolver"
)

// ErrClosed is the error of a call after Close.
var ErrClosed = errors.New("gossip: closed")

// streamTimeout bounds a dial, and each exchange over a stream.
const streamTimeout = 5 * time.Second

// ownNameTimeout bounds the lookup of the name to advertise at the start. It is longer than lookups take while the first name
// server is dead. The others may contact this process at an address that they remember. Without its own one, it would then
// tell them a wrong address.
const ownNameTimeout = 10 * time.Second

// spreadTimeout is how long new metadata may spread before newer metadata replaces it.
const spreadTimeout = time.Second

// The timing suits a local network.
const (
	// probeInterval is how often a member, chosen at random, is probed.
	probeInterval = time.Second
	// probeTimeout is how long the reply may take before others are asked to probe the member, too.
	probeTimeout = probeInterval / 2
	// suspicionMult is how many probe intervals, in a cluster of up to 10, a suspected member has
	// to prove that it is alive before it counts as dead.
	suspicionMult = 4
	// gossipInterval is how often updates are gossiped.
	gossipInterval = 200 * time.Millisecond
	// rejoinInterval is how often Config.Seeds is called.
	rejoinInterval = 5 * time.Second
)

// Config says who this process is and how it finds the others.
type Config struct {
	// Name is unique among the processes that the cluster knows, for as long as they are remembered
	// after their death: "n17" for the node of incarnation 17, "o.orch1" for an orchestrator. At most
	// 128 bytes.
	Name string
	// Cluster identifies the cluster, in at most 255 bytes. Processes of another one are
	// never taken for members.
	Cluster string
	// Bind is the host:port to listen on, by UDP and TCP. Port 0 picks one.
	Bind string
	// Advertise is the host:port at which the others reach this process. Port 0 stands
	// for the port of Bind, empty for the address of Bind. If it is a name that does not resolve yet,
	// no other process is contacted until it does. If it is a name of a loopback address, see reachableHost.
	Advertise string
	// Lookup returns the addresses of a host name. Default: resolver.Lookup.
	Lookup func(ctx context.Context, host string) ([]string, error)
	// Seeds returns gossip addresses, host:port, of processes that may be members. One goroutine
	// calls it again and again; it must not block. nil is none.
	Seeds func() []string
	// Transport replaces UDP and TCP, Bind and Advertise. It is given
	// host:port, never names. Gossip owns it from Start on and shuts it down, also when Start
	// fails.
	Transport memberlist.Transport
	// SecretKey of 16, 24 or 32 bytes encrypts all traffic. Empty is no encryption.
	SecretKey []byte
	// Meta is what the others are told about this process until SetMeta.
	Meta Meta
	// Logger is nil for none.
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Lookup == nil {
		c.Lookup = resolver.Lookup
	}
	if c.Seeds == nil {
		c.Seeds = func() []string { return nil }
	}
	return c
}

// Validate reports what is wrong with a configuration.
func (c Config) Validate() error {
	if c.Name == "" || len(c.Name) > 128 {
		return fmt.Errorf("gossip: name %q has %d bytes, want 1 to 128", c.Name, len(c.Name))
	}
	if c.Cluster == "" || len(c.Cluster) > memberlist.LabelMaxSize {
		return fmt.Errorf("gossip: cluster %q has %d bytes, want 1 to %d", c.Cluster, len(c.Cluster), memberlist.LabelMaxSize)
	}
	switch len(c.SecretKey) {
	case 0, 16, 24, 32:
	default:
		return fmt.Errorf("gossip: the secret key has %d bytes, want 16, 24 or 32", len(c.SecretKey))
	}
	return nil
}

// Gossip is this process among the members. Its methods are safe for concurrent use.
type Gossip struct {
	cfg   Config
	table *table
	// run is the library at work, and conf its configuration. Both are replaced when the address to
	// advertise changes.
	conf *memberlist.Config
	run  atomic.Pointer[run]
	// ports are shared by all runs.
	ports memberlist.Transport
	// unresolved is set while the name to advertise does not resolve. Only rejoin uses it.
	unresolved bool
	// warnedOfLoopback is set once the log says that this name has a loopback address. Only rejoin uses it.
	warnedOfLoopback bool
	// respread asks for new metadata to be spread. It holds one request.
	respread chan struct{}
	// stopping ends the loops, and the streams that they are waiting for.
	stopping context.Context
	stop     context.CancelFunc
	loops    sync.WaitGroup
	// ending holds a token during Leave and Close, and guards left and closed. It is no mutex: in
	// simulations virtual time stands still while a goroutine waits for one.
	ending       chan struct{}
	left, closed bool
}

// Start listens, and joins the others in the background.
func Start(cfg Config) (*Gossip, error) {
	if err := cfg.Validate(); err != nil {
		if cfg.Transport != nil {
			cfg.Transport.Shutdown()
		}
		return nil, err
	}
	cfg = cfg.withDefaults()
	g := &Gossip{
		cfg:      cfg,
		table:    newTable(cfg.Meta),
		respread: make(chan struct{}, 1),
		ending:   make(chan struct{}, 1),
	}
	g.stopping, g.stop = context.WithCancel(context.Background())
	g.conf = cfg.memberlist(g.table)
	g.ports = cfg.Transport
	if g.ports == nil {
		var err error
		if g.ports, g.unresolved, err = listen(cfg, g.conf); err != nil {
			g.stop()
			return nil, err
		}
	}
	if err := g.begin(g.conf); err != nil {
		g.stop()
		g.ports.Shutdown()
		return nil, err
	}
	g.loops.Go(g.spread)
	g.loops.Go(g.rejoin)
	return g, nil
}

// memberlist returns the library's configuration, without a transport.
func (c Config) memberlist(t *table) *memberlist.Config {
	conf := memberlist.DefaultLANConfig()
	conf.Name = c.Name
	conf.Label = c.Cluster
	conf.BindPort, conf.AdvertisePort = 0, 0
	conf.ProbeInterval = probeInterval
	conf.ProbeTimeout = probeTimeout
	conf.SuspicionMult = suspicionMult
	conf.GossipInterval = gossipInterval
	// In a small cluster, updates are gossiped only a few times and may miss a member. Comparing
	// everything with another member now and then repairs that.
	conf.PushPullInterval = 10 * probeInterval
	conf.TCPTimeout = streamTimeout
	conf.SecretKey = c.SecretKey
	conf.EnableCompression = false
	// A dead member may come back at another address at once, as a restarted container does.
	conf.DeadNodeReclaimTime = time.Nanosecond
	conf.Delegate = t
	conf.Logger = log.New(logWriter{c.Logger}, "", 0)
	return conf
}

// listen opens the UDP and TCP ports and sets the address to advertise. If the name to advertise does not
// resolve, it sets a substitute and says so.
func listen(cfg Config, conf *memberlist.Config) (ports *memberlist.NetTransport, unresolved bool, err error) {
	bind, err := resolveBind(cfg.Bind)
	if err != nil {
		return nil, false, err
	}
	if cfg.Advertise == "" && bind.IP.IsUnspecified() {
		return nil, false, fmt.Errorf("gossip: others cannot reach %s: give an address to advertise", cfg.Bind)
	}
	var advertise *net.TCPAddr
	if cfg.Advertise != "" {
		if advertise, err = cfg.advertised(); err != nil {
			return nil, false, fmt.Errorf("gossip: bad address to advertise: %w", err)
		}
		if unresolved = advertise.IP == nil; unresolved {
			cfg.Logger.Warn("the name that this process advertises does not resolve: others cannot reach it until it does", "advertise", cfg.Advertise)
			advertise.IP = net.IPv4(127, 0, 0, 1) // the library requires one, and nobody is told
		} else if advertise.IP.IsLoopback() && net.ParseIP(hostOf(cfg.Advertise)) == nil {
			if host := cfg.reachableHost(context.Background(), bind.IP, ""); host != "" {
				advertise.IP = net.ParseIP(host)
			}
		}
		if advertise.IP.IsUnspecified() {
			return nil, false, fmt.Errorf("gossip: others cannot reach %s: give another address to advertise", cfg.Advertise)
		}
	}
	inner, err := openPorts(bind, conf.Logger)
	if err != nil {
		return nil, false, err
	}
	conf.BindAddr, conf.BindPort = bind.IP.String(), inner.GetAutoBindPort()
	if advertise != nil {
		conf.AdvertiseAddr, conf.AdvertisePort = advertise.IP.String(), cmp.Or(advertise.Port, conf.BindPort)
	}
	return inner, unresolved, nil
}

// resolveBind returns the address to listen on, which always has an IP.
func resolveBind(address string) (*net.TCPAddr, error) {
	bind, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("gossip: bad address to listen on: %w", err)
	}
	if bind.IP == nil {
		bind.IP = net.IPv4zero
	}
	return bind, nil
}

// advertised returns the address to advertise, without an IP if its name does not resolve.
func (c Config) advertised() (*net.TCPAddr, error) {
	host, service, err := net.SplitHostPort(c.Advertise)
	if err != nil {
		return nil, err
	}
	port, err := net.LookupPort("tcp", service)
	if err != nil {
		return nil, err
	}
	if host == "" {
		return &net.TCPAddr{IP: net.IPv4zero, Port: port}, nil
	}
	if ip := net.ParseIP(host); ip != nil {
		return &net.TCPAddr{IP: ip, Port: port}, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), ownNameTimeout)
	defer cancel()
	addresses, err := c.Lookup(ctx, host)
	if err != nil || len(addresses) == 0 {
		return &net.TCPAddr{Port: port}, nil
	}
	return &net.TCPAddr{IP: net.ParseIP(addresses[0]), Port: port}, nil
}

// openPorts opens a UDP and a TCP port of the same number. If the number is to be picked, the one that is
// free for one protocol may be in use for the other: then it tries again.
func openPorts(bind *net.TCPAddr, logger *log.Logger) (*memberlist.NetTransport, error) {
	tries := 1
	if bind.Port == 0 {
		tries = 10
	}
	var err error
	for range tries {
		var inner *memberlist.NetTransport
		inner, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{bind.IP.String()},
			BindPort:  bind.Port,
			Logger:    logger,
		})
		if err == nil {
			return inner, nil
		}
		if !strings.Contains(err.Error(), "address already in use") {
			return nil, fmt.Errorf("gossip: cannot listen on %s: %w", bind, err)
		}
	}
	return nil, fmt.Errorf("gossip: port %d of %s is in use, for UDP or TCP: end the process that holds it, or choose another gossip address: %w",
		bind.Port, bind.IP, err)
}

// SetMeta replaces what the others are told about this process. It spreads within a few gossip
// intervals. Of several changes in quick succession only the last may spread. Setting the
// same value again costs nothing.
func (g *Gossip) SetMeta(m Meta) {
	if g.table.setMeta(m) {
		chans.Signal(g.respread)
	}
}

// spread gossips new metadata of this process.
func (g *Gossip) spread() {
	for {
		select {
		case <-g.stopping.Done():
			return
		case <-g.respread:
		}
		// An error means that the change is still spreading after the timeout. That is no failure: the
		// timeout only keeps the next change from overtaking this one too soon.
		_ = g.run.Load().list.UpdateNode(spreadTimeout)
	}
}

// Leave tells the others that this process is stopping, so that they need not detect
// it. It waits until some have been told, at most for timeout. After that this process
// counts as dead, also in its own list, and only Close may be called.
func (g *Gossip) Leave(timeout time.Duration) error {
	g.ending <- struct{}{}
	defer func() { <-g.ending }()
	if g.closed {
		return ErrClosed
	}
	if g.left {
		return nil
	}
	g.left = true
	g.endLoops()
	// The library takes 0 for no limit.
	if err := g.run.Load().list.Leave(max(timeout, time.Nanosecond)); err != nil {
		return fmt.Errorf("gossip: leaving: %w", err)
	}
	return nil
}

// Close stops, and waits for its goroutines. Without a Leave before, the others
// detect it as they would a crash. Timers of the library may fire some
// seconds later; they do nothing then.
func (g *Gossip) Close() error {
	g.ending <- struct{}{}
	defer func() { <-g.ending }()
	if g.closed {
		return nil
	}
	g.closed = true
	g.endLoops()
	// The ports close first: closing waits until the library has taken what has arrived.
	if err := errors.Join(g.ports.Shutdown(), g.run.Load().list.Shutdown()); err != nil {
		return fmt.Errorf("gossip: closing: %w", err)
	}
	return nil
}

func (g *Gossip) endLoops() {
	g.stop()
	g.loops.Wait()
}
