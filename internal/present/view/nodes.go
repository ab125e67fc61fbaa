package view

import (
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func (v *Cluster) NodeDocs() []display.Object { return topology.Convert(v.All(), v.NodeDoc) }

func (v *Cluster) NodeDoc(n *Node) display.Object {
	since := ""
	if n.sinceMs > 0 {
		since = display.TimeDoc(n.sinceMs)
	}
	return display.Object{
		"name", n.Name, "incarnation", n.Incarnation, "role", n.Role.String(), "zone", n.Zone, "region,omitempty", n.Region, "address", n.Address,
		"admin_address", n.AdminAddress, "slots", v.Slots[n.Incarnation],
		"drained", v.Drained(n.Incarnation), // it is given no data until somebody asks for it; only orchestrators know
		"state", topology.StateText(n.Status.GetState()), "state_reason", n.Status.GetReason(),
		"health", n.HealthText(), "health_reason", n.reason,
		"health_since", since, "gossip", n.Gossip, // "" where they are not known
		"unreachable_by", v.UnreachableBy(n.Incarnation),
		"checks", topology.Convert(n.Checks, func(c *adminv1.HealthCheck) display.Object {
			return display.Object{"age_ms", c.GetAgeMs(), "took_ms", c.GetTookMs(), "passed", c.GetPassed(), "what", c.GetWhat()}
		}),
		"status", v.statusDoc(n),
	}
}

// statusDoc is what a node reports about itself, or null if it has never reported it.
func (v *Cluster) statusDoc(n *Node) any {
	st := n.Status
	if st == nil {
		return nil
	}
	return display.Object{
		"age_ms", n.Age.Milliseconds(), "sampled_at", display.TimeDoc(st.GetSampledAtMs()), "epoch", st.GetEpoch(), "software", st.GetSoftware(),
		"uptime_ms", st.GetUptimeMs(), "cpu_utilization", display.Number(st.GetCpuUtilization()), "memory_bytes", st.GetMemoryBytes(),
		"disk_used_bytes", st.GetDiskUsedBytes(), "disk_available_bytes", st.GetDiskAvailableBytes(),
		"operations_per_second", display.Number(OperationsPerSecond(st)),
		"get", operationsDoc(st.GetGet()), "put", operationsDoc(st.GetPut()), "scan", operationsDoc(st.GetScan()),
		"requests_in_flight", st.GetRequestsInFlight(), "write_backlog", st.GetWriteBacklog(),
		"queues", topology.Convert(st.GetQueues(), func(q *adminv1.QueueDepth) display.Object {
			return display.Object{"name", q.GetName(), "depth", q.GetDepth(), "capacity", q.GetCapacity()} // 0 if it is bounded elsewhere
		}),
		"clock", display.Object{
			"ok", st.GetClockOk(), "offset_ms", st.GetClockOffsetMs(), "opinions", st.GetClockOpinions(), "lead_ms", st.GetClockLeadMs(),
			"problem", st.GetClockProblem(),
		},
		"hints", topology.Convert(st.GetHints(), func(h *adminv1.HintBacklog) display.Object {
			return display.Object{
				"for", v.Topology.NodeName(h.GetTarget()), "records", h.GetCount(), "size_bytes", h.GetBytes(), "oldest_at", display.TimeDoc(h.GetOldestMs()),
			}
		}),
		"unreachable", topology.Convert(st.GetUnreachable(), v.Topology.NodeName), "oldest_sync_ms", st.GetOldestSyncMs(),
	}
}

func operationsDoc(o *adminv1.OperationStats) display.Object {
	return display.Object{
		"per_second", display.Number(o.GetPerSecond()), "p50_ms", float64(o.GetP50Us()) / 1000, "p99_ms", float64(o.GetP99Us()) / 1000,
		"total", o.GetTotal(), "errors", o.GetErrors(),
	}
}

// OperationsPerSecond is how many operations a node coordinates.
func OperationsPerSecond(st *adminv1.NodeStatus) float64 {
	return st.GetGet().GetPerSecond() + st.GetPut().GetPerSecond() + st.GetScan().GetPerSecond()
}
