package raftgroup

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// addressBook finds the servers. The log has an address for each of them, but only a majority can correct it, and after a move the
// majority must find each other first. So after a failed call the book tries the next of three addresses: the one in the log, the
// one that the server has sent with its last request, and the configured one.
//
// Any of them may belong to another server by now, whose vote would then count twice. So a reply counts only if it has the name of
// the server that was called.
type addressBook struct {
	own        raft.ServerAddress
	configured map[raft.ServerID]raft.ServerAddress
	mu         struct {
		sync.Mutex
		// announced has the address in each server's last request, and logged the one that the log had at the last call.
		announced, logged, inUse map[raft.ServerID]raft.ServerAddress
	}
}

// vacatedPrefix and a name are the address in the log of a server whose address another one has taken. The library demands distinct
// addresses, so two servers could not exchange theirs otherwise.
const vacatedPrefix = "vacated by "

func newAddressBook(cfg Config) *addressBook {
	b := &addressBook{configured: map[raft.ServerID]raft.ServerAddress{}}
	for _, s := range cfg.servers().Servers {
		b.configured[s.ID] = s.Address
	}
	b.own = b.configured[raft.ServerID(cfg.Name)]
	b.mu.announced = map[raft.ServerID]raft.ServerAddress{}
	b.mu.logged = map[raft.ServerID]raft.ServerAddress{}
	b.mu.inUse = map[raft.ServerID]raft.ServerAddress{}
	return b
}

// note records the address in a request of another server.
func (b *addressBook) note(call raft.RPC) {
	request, ok := call.Command.(raft.WithRPCHeader)
	if !ok {
		return
	}
	from := request.GetRPCHeader()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.announced[raft.ServerID(from.ID)] = raft.ServerAddress(from.Addr)
}

// candidates returns where a server may be. A leader that called itself would step down, so its own address is never among them.
// REQUIRES: b.mu is held.
func (b *addressBook) candidates(id raft.ServerID, logged raft.ServerAddress) (out []raft.ServerAddress) {
	for _, a := range []raft.ServerAddress{logged, b.mu.announced[id], b.configured[id]} {
		usable := a != "" && a != b.own && !strings.HasPrefix(string(a), vacatedPrefix)
		if usable && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// lookUp returns the address for the next call of a server, or "".
func (b *addressBook) lookUp(id raft.ServerID, logged raft.ServerAddress) raft.ServerAddress {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.logged[id] != logged { // a removed server of the same name may still answer at the address in use
		b.mu.logged[id], b.mu.inUse[id] = logged, ""
	}
	if all := b.candidates(id, logged); b.mu.inUse[id] == "" && len(all) > 0 {
		b.mu.inUse[id] = all[0]
	}
	return b.mu.inUse[id]
}

// skip selects the address after one at which a server did not answer, unless a concurrent call has done so.
func (b *addressBook) skip(id raft.ServerID, logged, failed raft.ServerAddress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if all := b.candidates(id, logged); b.mu.inUse[id] == failed && len(all) > 0 {
		b.mu.inUse[id] = all[(slices.Index(all, failed)+1)%len(all)]
	}
}

// call sends a request to a server. send fills in reply, the header of the reply.
func (b *addressBook) call(id raft.ServerID, logged raft.ServerAddress, reply *raft.RPCHeader, send func(raft.ServerAddress) error) error {
	at := b.lookUp(id, logged)
	if at == "" {
		return fmt.Errorf("the address of server %s is not known", id)
	}
	*reply = raft.RPCHeader{} // the library reuses replies
	err := send(at)
	if raft.ServerID(reply.ID) == id || (err == nil && mutant.On("any-orchestrator-answers")) {
		return err
	}
	b.skip(id, logged, at)
	if err != nil {
		return err
	}
	return fmt.Errorf("server %s answers at %s, not server %s", reply.ID, at, id)
}
