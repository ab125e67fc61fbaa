package orchestrator

import (
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// If the data directories of all orchestrators are empty, the orchestrators cannot tell whether the
// cluster is new or has lost its control plane. Its nodes can: they know the identifier of their
// cluster, and keep asking for its topology. While nodes of an unknown cluster ask, the
// orchestrators form no ring, register no node and refuse all changes.

// olderCluster is a cluster that these orchestrators do not know, but whose nodes have asked for
// it.
type olderCluster struct {
	id    string
	asked time.Time
}

// olderClusterMemory is how long an older cluster counts after the last request of its nodes. They
// ask every orchestrator every few seconds.
const olderClusterMemory = 15 * time.Second

// noteCluster records to which cluster a node belongs that has sent a request, "" for none.
func (o *Orchestrator) noteCluster(id string) {
	if t := o.machine.topology(); id == "" || t != nil && (t.Formed() || t.ClusterID == id) {
		return
	}
	o.older.Store(&olderCluster{id, time.Now()})
}

// orphaned returns an error while nodes of an older cluster send requests to these orchestrators,
// which have no ring. An orchestrator that has no data yet because it has only just joined the others returns it, too.
func (o *Orchestrator) orphaned() error {
	t, older := o.machine.topology(), o.older.Load()
	switch a := o.raft.Absent(); {
	case a != nil && a.Joins: // the other orchestrators know the cluster
		return nil
	case a == nil && t == nil && !o.led(): // this one may know it, too: it has not applied its log yet
		return nil
	case older == nil || time.Since(older.asked) > olderClusterMemory:
		return nil
	case t == nil && (o.raft.Group() != "" || o.cfg.Recovery != nil): // a recovery is to begin
		return nil
	case t != nil && (t.Formed() || t.ClusterID == older.id):
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonWrongPeer,
		"the orchestrators have empty data directories, but nodes of cluster %s ask for them: no new cluster is founded. "+
			"Reads and writes still work. If the orchestrators' data directories still exist, start them with those. If they are lost, run kvctl recover (see docs/operate/recovery.md). "+
			"To found a new cluster, start its nodes with empty data directories, too",
		older.id).With("cluster_id", older.id)
}
