package raftgroup

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
)

// probeInterval is how often a server without commits syncs its marker, so that it knows its disk before it needs it.
const probeInterval = time.Second

// probeDisk keeps syncing until the server stops.
func (r *Raft) probeDisk() {
	for {
		select {
		case <-r.stopping:
			return
		case <-time.After(probeInterval):
			r.store.probe()
		}
	}
}

// watchDisk judges the disk, and adapts the election timeouts, until the server stops. It never waits for the disk.
func (r *Raft) watchDisk(cfg Config) {
	var gauge slowness.Gauge
	var backoff electionBackoff
	for tick := time.Tick(slowness.Interval); ; {
		select {
		case <-r.stopping:
			return
		case <-tick:
		}
		next := gauge.Add(r.store.syncs.Sample())
		if last := r.disk.Swap(&next); last.Level == 0 && next.Level > 0 {
			cfg.Logger.Warn("the disk of this orchestrator is slow", "delay", next.Delay.Round(time.Millisecond))
		} else if last.Level > 0 && next.Level == 0 {
			cfg.Logger.Info("the disk of this orchestrator is no longer slow")
		}
		if server := r.raft.Load(); server != nil {
			backoff.apply(server, cfg)
		}
	}
}

// Disk returns how slow the disk is.
func (r *Raft) Disk() slowness.State { return *r.disk.Load() }

// maxElectionBackoff is how often the timeouts are doubled at most.
const maxElectionBackoff = 4

// electionBackoff doubles the timeouts with each election that fails. A vote takes six syncs, so on slow disks it can outlast the
// configured timeouts, and each election would begin before the votes of the last one have arrived. A server that is cut off begins no
// term, because it fails the pre-vote. So its timeouts stay short.
type electionBackoff struct {
	// term is the last one that was seen, and terms counts those that have begun since there was a leader.
	term  uint64
	terms int
}

func (b *electionBackoff) apply(server *raft.Raft, cfg Config) {
	term := server.CurrentTerm()
	if _, leader := server.LeaderWithID(); leader != "" {
		b.terms = 0
	} else if term != b.term && b.term != 0 {
		b.terms++
	}
	b.term = term
	shift := min(max(b.terms-1, 0), maxElectionBackoff)
	conf := server.ReloadableConfig()
	if conf.HeartbeatTimeout == cfg.HeartbeatTimeout<<shift {
		return
	}
	conf.HeartbeatTimeout, conf.ElectionTimeout = cfg.HeartbeatTimeout<<shift, cfg.ElectionTimeout<<shift
	if err := server.ReloadConfig(conf); err != nil {
		cfg.Logger.Error("cannot change the election timeouts", "err", err)
	}
}

// Abdicate has another server begin an election at once, which the others do not refuse because of this leader. Unlike HandOver, it needs
// neither the disk of this server nor the library's main loop, which may be waiting for that disk. It does not wait for the result.
//
// From now on, this server sends the others nothing in its term. The election may fail, and the library sends heartbeats until its main loop
// has stepped down. The followers that hear those would refuse every further election, for as long as the disk hangs.
func (r *Raft) Abdicate(to Server) error {
	r.transport.abdicated.Store(r.raft.Load().CurrentTerm())
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}
	return r.transport.TimeoutNow(raft.ServerID(to.Name), raft.ServerAddress(to.Address), &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{})
}
