package redis

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/monitor"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file serves MONITOR, and reports commands to the monitors.

// monitorRights are those of a monitor. It sees values, and also what other users do.
var monitorRights = []topology.Rights{topology.Read, topology.Manage}

// monitoring is what a connection has after MONITOR. A goroutine of its own writes the lines, under the write lock of the listener.
type monitoring struct {
	lines *pubsub.Subscriber
	// lineage is that of the namespace, so that a monitor outlasts a conversion.
	namespace string
	lineage   uint32
	end       context.CancelCauseFunc
	ended     chan struct{}
}

func monitorCommand(c *call) any {
	t := c.cfg.Topology()
	if err := t.NeedVersion(topology.VersionRedis8, "MONITOR"); err != nil { // older nodes would keep silent
		return errorReply(err)
	}
	for _, right := range monitorRights {
		if err := c.caller.Use(t, "Monitor", c.namespace, nil, right); err != nil {
			return errorReply(err)
		}
	}
	ns := t.Namespace(c.namespace)
	if ns == nil {
		return errorReply(topology.ErrNamespaceNotFound(c.namespace))
	}
	c.stopMonitoring()
	if c.listener == nil {
		c.listen()
	}
	m := &monitoring{lines: c.cfg.Hub.NewSubscriber(c.listener.end), namespace: ns.Name, lineage: ns.Lineage(), ended: make(chan struct{})}
	if err := m.lines.Subscribe(monitor.Topic(m.lineage), ""); err != nil {
		return engine.Error("ERR " + err.Error())
	}
	c.monitors.Announce(c.ctx, m.lineage)
	var ctx context.Context
	ctx, m.end = context.WithCancelCause(c.ctx)
	c.monitoring = m
	go c.conn.writeMonitored(ctx, m)
	return engine.OK
}

func (c *conn) stopMonitoring() {
	if m := c.monitoring; m != nil {
		m.end(nil)
		<-m.ended
		c.monitoring = nil
	}
}

// writeMonitored writes lines until ctx ends, or until it has to end the connection.
func (c *conn) writeMonitored(ctx context.Context, m *monitoring) {
	defer close(m.ended)
	defer m.lines.Close()
	announce := time.Tick(monitor.AnnounceInterval)
	for {
		select {
		case <-m.lines.Ready():
		case <-announce:
			c.monitors.Announce(ctx, m.lineage)
		case <-ctx.Done():
			return
		}
		select {
		case c.listener.writeLock <- struct{}{}:
		case <-ctx.Done():
			return
		}
		err := c.writeLines(m)
		c.unlockWrites()
		if err != nil {
			c.listener.end(err)
			return
		}
	}
}

// writeLines writes those that wait, or else why the client may no longer have them.
// REQUIRES: the caller holds the write lock.
func (c *conn) writeLines(m *monitoring) error {
	if err := c.mayMonitor(m); err != nil {
		c.send(errorReply(err))
		return errors.Join(err, c.flush())
	}
	return m.lines.Drain(func(batches []pubsub.Delivery) error {
		for _, batch := range batches {
			if _, err := c.transport.Write(batch.Payload); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *conn) mayMonitor(m *monitoring) error {
	t := c.cfg.Topology()
	if ns := t.Namespace(m.namespace); ns == nil || ns.Lineage() != m.lineage {
		return refusal("MONITOR has ended, because its namespace was dropped or has another name now")
	}
	for _, right := range monitorRights {
		if err := c.caller.Keeps(t, "Monitor", m.namespace, right); err != nil {
			return err
		}
	}
	return nil
}

// unmonitored are the commands that monitors do not see. As in Redis, they are for administrators, and their arguments may be secrets.
var unmonitored = []string{"acl", "config", "debug", "module", "monitor", "sentinel"}

// report shows commands to the monitors of the connection's namespace. Those of a transaction are shown at its EXEC.
func (c *conn) report(commands [][][]byte) {
	if c.monitors.Idle() {
		return
	}
	ns := c.located.Namespace(c.namespace)
	if ns == nil || !c.monitors.Watches(ns.Lineage()) || c.caller == nil || c.selectFailed || !c.caller.Uses(c.located, ns.Name) {
		return
	}
	shown := monitor.Command{Database: max(int(c.state.Load().Database), 0), Address: c.transport.RemoteAddr().String()}
	show := func(args [][]byte) {
		if def := engine.Find(args); def != nil && def.Fits(args) && !slices.Contains(unmonitored, def.Name) {
			shown.Args = args
			c.monitors.Report(ns.Lineage(), shown)
		}
	}
	for _, args := range commands {
		def := engine.Find(args)
		if c.queue != nil && !def.TraitsOf(args).Has(engine.Immediate) {
			continue
		}
		if c.queue != nil && def.Name == "exec" {
			for _, queued := range c.queue.commands {
				show(queued)
			}
		}
		show(args)
	}
}
