package peers

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/pace"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

func TestEachReplicaHearsOfClientsNowAndThen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Links{cfg: Config{Pacer: &pace.Pacer{}}}
		p.peers.Store(&map[uint64]*peer{2: {}, 3: {}})
		read := &replicav1.Call{Operation: &replicav1.Call_Read{Read: &replicav1.Read{}}}
		propose := &replicav1.Call{Operation: &replicav1.Call_Propose{Propose: &replicav1.Propose{}}}
		check := func(what string, node uint64, call *replicav1.Call, want bool) {
			t.Helper()
			if got := p.tellsOfClients(node, call); got != want {
				t.Errorf("%s: has_clients is %t", what, got)
			}
		}
		check("without clients", 2, propose, false)
		p.cfg.Pacer.NoteClient(time.Now(), 100)
		check("the first call", 2, read, true)
		check("the second call", 2, read, false)
		check("the first call to another node", 3, read, true)
		check("a request that is passed on", 2, propose, true)
		time.Sleep(tellInterval)
		check("a later call", 2, read, true)
	})
}
