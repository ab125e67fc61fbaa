package raftgroup

import (
	"time"

	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	var p raft.AppendPipeline
	var resp raft.AppendEntriesResponse
	err := t.book.call(id, target, &resp.RPCHeader, func(at raft.ServerAddress) (err error) {
		if p, err = t.NetworkTransport.AppendEntriesPipeline(id, at); err != nil {
			return err
		}
		// A pipeline is one connection, so its first reply shows which server gives all of them. A request of term 0 changes nothing.
		if _, err := p.AppendEntries(&raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}, &resp); err != nil {
			return err
		}
		return (<-p.Consumer()).Error()
	})
	if err == nil {
		return &pipeline{p, t}, nil
	}
	if p != nil {
		_ = p.Close() // it returns no error
	}
	return nil, err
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
	transport *transport
}

// AppendEntries implements raft.AppendPipeline.
func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.transport.checkTerm(req.Term); err != nil {
		return nil, err
	}
	hung := time.AfterFunc(p.transport.pipelineTimeout, func() { _ = p.Close() }) // it returns no error
	defer hung.Stop()
	return p.AppendPipeline.AppendEntries(req, resp)
}
