package raftgroup

import (
	"time"

	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := t.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	return &pipeline{p, t.pipelineTimeout}, nil
}

// pipeline prevents a deadlock in the library. There, one goroutine sends requests and another one reads the
// responses. The reader ends at the first response that reports a problem, and the sender notices that only
// between two requests. If the sender is inside AppendEntries at that moment, it waits for ever: replication
// to that server stops, and a shutdown never ends.
//
// So a pipeline that accepts no more requests is closed. The library then continues without it, and opens
// another one.
type pipeline struct {
	raft.AppendPipeline
	acceptTimeout time.Duration
}

// AppendEntries implements raft.AppendPipeline.
func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	hung := time.AfterFunc(p.acceptTimeout, func() { _ = p.Close() }) // it returns no error
	defer hung.Stop()
	return p.AppendPipeline.AppendEntries(req, resp)
}
