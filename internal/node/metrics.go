package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// gauge registers a gauge whose value is computed at each scrape.
func (n *Node) gauge(subsystem, name, help string, f func() float64) {
	n.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "kvasir", Subsystem: subsystem, Name: name, Help: help}, f))
}

// flag registers a gauge that is 1 while a condition holds, and otherwise 0.
func (n *Node) flag(subsystem, name, help string, holds func() bool) {
	n.gauge(subsystem, name, help, func() float64 {
		if holds() {
			return 1
		}
		return 0
	})
}

// counter registers a counter whose value is computed at each scrape. labels may be nil.
func (n *Node) counter(subsystem, name, help string, labels prometheus.Labels, f func() float64) {
	n.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Namespace: "kvasir", Subsystem: subsystem, Name: name, Help: help, ConstLabels: labels}, f))
}

// registerMetrics registers the gauges of a node.
func (n *Node) registerMetrics() {
	n.flag("node", "serving", "1 while the node serves requests.", func() bool { s, _ := n.state(); return s == adminv1.NodeStatus_STATE_SERVING })
	n.gauge("node", "epoch", "Epoch (version number) of the topology in use.", func() float64 { return float64(n.fence.Topology().Epoch) })
	n.gauge("node", "cpu_utilization_ratio", "CPU use of the process as a share of what it may use, mean of the last minute.", n.process.CPU)
	n.gauge("node", "memory_limit_bytes", "Memory that the process may use: the lowest limit of its control groups (cgroups), or the machine's memory.", func() float64 { return float64(n.process.Limits.Load().MemoryBytes) })
	n.flag("node", "set_aside", "1 while a damaged data directory is set aside until the node has its records again.", func() bool { return pebbledir.HasAside(n.cfg.Seams.FS, n.cfg.DataDir) })
	n.gauge("node", "linked_peers", "Nodes to which this node has connections.", func() float64 { return float64(len(n.peers.Linked())) })
	n.gauge("node", "unreachable_peers", "Nodes that do not answer on this node's connections.", func() float64 { return float64(len(n.peers.Unreachable())) })
	n.gauge("node", "replica_calls_pending", "Calls to other replicas that are waiting for a reply.", func() float64 { return float64(n.peers.Pending()) })
	n.gauge("clock", "offset_seconds", "Offset of this node's clock from the median of its peers.", func() float64 { d, _ := n.clock.Offset(); return d.Seconds() })
	n.gauge("clock", "lead_seconds", "How far the hybrid logical clock is ahead of the cluster's time.", func() float64 { return float64(n.clock.Lead()) / 1000 })
	n.registerSlownessMetrics()
	n.registerHintMetrics()
	n.registerUsageMetrics()
	n.gauge("feed", "log_bytes", "Disk space used by the feeds (logs of changes).", func() float64 { bytes, _ := n.logKeeper.Use(); return float64(bytes) })
	n.gauge("feed", "log_oldest_seconds", "Age of the oldest change in the feeds.", func() float64 { _, oldest := n.logKeeper.Use(); return oldest.Seconds() })
	n.counter("feed", "refused_writes_total", "Writes that needed a new version, because they arrived after the feed had closed their timestamp.", nil, func() float64 { return float64(n.replica.RefusedClosed()) })
	n.counter("scrub", "rounds_total", "Scrubs (checks of all data on disk) that have finished.", nil, func() float64 { return float64(n.scrubber.Rounds.Load()) })
	n.counter("scrub", "read_bytes_total", "Bytes read from disk to find bit rot.", nil, func() float64 { return float64(n.scrubber.Bytes.Load()) })
	n.counter("scrub", "corruptions_total", "Times that damaged data was found on disk.", nil, func() float64 { return float64(n.store.BitRot.Corruptions()) })
	n.gauge("scrub", "quarantines", "Key ranges that lost records to bit rot, and cannot be read on this node until they are refilled.", func() float64 { return float64(len(n.store.Quarantines.List())) })
	n.gauge("scrub", "progress_ratio", "Progress of the current scrub; 0 when none is running.", n.scrubber.Progress)
	n.counter("collect", "refused_calls_total", "Writes and hints that were refused because this node had promised garbage collection to accept no versions that old.", nil, func() float64 { return float64(n.replica.RefusedBelowPromise()) })
	n.gauge("storage", "disk_used_bytes", "Disk space used by the store, in bytes.", func() float64 { return float64(n.store.Metrics().DiskSpaceUsage()) })
	n.gauge("storage", "disk_available_bytes", "Free bytes of the store's file system.", func() float64 {
		available, _, err := n.store.Disk.Usage()
		if err != nil {
			return 0
		}
		return float64(available)
	})
	n.gauge("storage", "disk_capacity_bytes", "Size of the store's file system.", func() float64 {
		_, capacity, err := n.store.Disk.Usage()
		if err != nil {
			return 0
		}
		return float64(capacity)
	})
	n.flag("storage", "refuses_writes", "1 while writes are refused for lack of disk space.", func() bool { return n.store.Disk.RefusesRecords() != "" })
	n.counter("storage", "stalled_seconds_total", "Time during which commits were stalled because flushes or compactions were behind.", nil, func() float64 { _, total := n.store.Disk.Stalls(); return total.Seconds() })
	n.counter("storage", "paced_seconds_total", "Sum of the delays by which commits were slowed so that compactions keep up.", nil, func() float64 { return n.store.Disk.Paced().Seconds() })
	n.counter("storage", "direct_reads_total", "Blocks that were read directly from disk, bypassing the page cache.", nil, func() float64 { return float64(n.store.Disk.DirectReads()) })
	n.counter("storage", "logged_bytes_total", "Bytes that commits have added to the write-ahead log.", nil, func() float64 { return float64(n.store.Metrics().WAL.BytesIn) })
	n.gauge("storage", "wal_bytes", "Size of the write-ahead log.", func() float64 { return float64(n.store.Metrics().WAL.Size) })
	n.gauge("storage", "memtable_bytes", "Size of the memtables.", func() float64 { return float64(n.store.Metrics().MemTable.Size) })
	for source, count := range map[string]func() uint64{
		"cache": func() uint64 { n, _ := n.store.Reads(); return n },
		"store": func() uint64 { _, n := n.store.Reads(); return n },
	} {
		n.counter("storage", "reads_total", "Reads of one record, by where the record was found: in the record cache, or in the store.", prometheus.Labels{"source": source}, func() float64 { return float64(count()) })
	}
	n.counter("storage", "scanned_records_total", "Records that scans have read, including deleted ones.", nil, func() float64 { return float64(n.store.Scanned()) })
	n.gauge("storage", "read_amplification", "Read amplification: the number of levels that a read may have to search.", func() float64 { return float64(n.store.Metrics().ReadAmp()) })
	n.gauge("storage", "compaction_debt_bytes", "Estimated bytes that compactions still have to rewrite.", func() float64 { return float64(n.store.Metrics().Compact.EstimatedDebt) })
}

// registerHintMetrics registers metrics of hints: those that the node keeps for others, and those that it has
// received.
func (n *Node) registerHintMetrics() {
	n.gauge("hints", "pending", "Hints kept for replicas that could not be reached.", func() float64 { return float64(n.hints.Totals().Count) })
	n.gauge("hints", "pending_bytes", "Bytes of the hints kept.", func() float64 { return float64(n.hints.Totals().Bytes) })
	n.gauge("hints", "limit_bytes", "Maximum bytes of hints that this node keeps.", func() float64 { return float64(n.hints.Bounds().Bytes) })
	n.gauge("hints", "queued", "Batches of hints that are waiting to be written.", func() float64 { return float64(n.hints.Queued()) })
	n.counter("hints", "kept_total", "Hints that were written to disk.", nil, func() float64 { return float64(n.hints.Totals().Kept) })
	n.counter("hints", "delivered_total", "Hints that were delivered to their target.", nil, func() float64 { return float64(n.hints.Totals().Delivered) })
	for why := range replica.HintLosses {
		n.counter("hints", "lost_total", "Hints that were not kept or were given up, by reason.", prometheus.Labels{"reason": why.String()},
			func() float64 { return float64(n.hints.Totals().Lost[why]) })
	}
	n.gauge("hints", "credit_bytes", "Bytes per second that the nodes which now receive hints from this node are willing to accept.", func() float64 { return float64(n.replayer.Credits()) })
	n.gauge("hints", "granted_bytes", "The credit, in bytes, that this node last granted to a node that delivers hints to it.", func() float64 {
		_, granted := n.replica.HintCredits()
		return float64(granted)
	})
	n.counter("hints", "taken_bytes_total", "Bytes of hints that other nodes have delivered to this node.", nil, func() float64 {
		taken, _ := n.replica.HintCredits()
		return float64(taken)
	})
	n.gauge("hints", "dirty_vnodes", "Vnodes that repair has to compare because hints for them were lost.", func() float64 { return float64(len(n.store.Dirty.List())) })
}
