package view

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// OperationDoc is an operation as a document.
type OperationDoc struct {
	ID           uint64  `json:"id"`
	Kind         string  `json:"kind"`
	Title        string  `json:"title"`
	State        string  `json:"state"`
	Moves        int     `json:"moves"`
	MovesDone    int     `json:"moves_done"`
	MovedRecords uint64  `json:"moved_records"`
	MovedBytes   uint64  `json:"moved_bytes"`
	StartedAt    string  `json:"started_at"`
	EndedAt      *string `json:"ended_at"`
	TookMs       int64   `json:"took_ms"`
	// WaitsFor is what the operation as a whole waits for.
	WaitsFor string `json:"waits_for,omitempty"`
	// Failure is why it has given up.
	Failure string        `json:"failure,omitempty"`
	Moving  []progressDoc `json:"moving"`
	// Backups and restores have these, as far as they are known.
	TotalBytes uint64 `json:"total_bytes,omitempty"`
	SentBytes  uint64 `json:"sent_bytes,omitempty"`
	LeftMs     int64  `json:"left_ms,omitempty"`
}

type progressDoc struct {
	Vnode    uint32 `json:"vnode"`
	Slot     uint32 `json:"slot"`
	From     string `json:"from"`
	To       string `json:"to"`
	Phase    string `json:"phase"`
	Records  uint64 `json:"records"`
	Bytes    uint64 `json:"bytes"`
	WaitsFor string `json:"waits_for"`
}

func NewOperationDoc(t *topology.Topology, o *adminv1.ObservedOperation) *OperationDoc {
	op := o.GetOperation()
	d := &OperationDoc{
		ID: op.GetId(), Kind: op.GetKind(), Title: op.GetTitle(), State: clusterstate.OperationState(op.GetState()).String(),
		Moves: len(op.GetMoves()), MovesDone: MovesDone(op), MovedRecords: op.GetMovedRecords(), MovedBytes: op.GetMovedBytes(),
		StartedAt: display.TimeDoc(op.GetStartedMs()), EndedAt: display.OptionalTime(op.GetEndedMs()), Moving: []progressDoc{},
		TotalBytes: o.GetTotalBytes(), SentBytes: o.GetSentBytes(), Failure: op.GetFailure(),
	}
	end := cmp.Or(int64(op.GetEndedMs()), time.Now().UnixMilli())
	d.TookMs = max(0, end-int64(op.GetStartedMs()))
	if clusterstate.OperationState(op.GetState()) == clusterstate.Running {
		d.LeftMs = display.TimeLeft(d.MovedBytes, d.TotalBytes, display.Millis(d.TookMs)).Milliseconds()
	}
	switch op.GetKind() {
	case clusterstate.KindReplicas:
		d.Moves, d.MovesDone = replicaSteps(t, op)
	case clusterstate.KindQuorums:
		d.Moves, d.MovesDone = quorumSteps(t, op)
	}
	for _, p := range o.GetMoving() {
		m := p.GetMove()
		if m.GetTo() == 0 {
			d.WaitsFor, d.LeftMs = p.GetWaitsFor(), 0
			continue
		}
		d.Moving = append(d.Moving, progressDoc{
			m.GetVnode(), m.GetSlot(), t.NodeName(m.GetFrom()), t.NodeName(m.GetTo()), topology.Phase(p.GetPhase()).String(),
			p.GetRecords(), p.GetBytes(), p.GetWaitsFor(),
		})
	}
	return d
}

// replicaSteps returns by how much N changes in total, and by how much it has changed.
func replicaSteps(t *topology.Topology, op *topologyv1.Operation) (all, done int) {
	from, to := int(op.GetFromN()), int(op.GetTargetN())
	all = max(to-from, from-to)
	ns := t.NamespaceByID(op.GetNamespaceId())
	switch {
	case clusterstate.OperationState(op.GetState()) == clusterstate.Done:
		return all, all
	case ns == nil:
		return all, 0
	}
	return all, min(all, max(ns.N-from, from-ns.N))
}

// quorumSteps returns how many steps a change of W and R takes in total, and how many are done.
func quorumSteps(t *topology.Topology, op *topologyv1.Operation) (all, done int) {
	all = 3
	ns := t.NamespaceByID(op.GetNamespaceId())
	switch {
	case clusterstate.OperationState(op.GetState()) == clusterstate.Done:
		return all, all
	case ns == nil || ns.AlsoN == 0:
		return all, 0
	case ns.W.String() == op.GetTargetWriteQuorum() && ns.R.String() == op.GetTargetReadQuorum():
		return all, 2
	}
	return all, 1
}

// ChangesNamespace reports whether operations of a kind change a namespace. The cluster does not record how much
// these copied.
func ChangesNamespace(kind string) bool {
	return kind == clusterstate.KindReplicas || kind == clusterstate.KindQuorums
}

// CountsBytes reports whether the progress of operations of a kind is in bytes, and not in moves.
func CountsBytes(kind string) bool {
	return clusterstate.IsBackup(kind) || kind == clusterstate.KindConvert
}

func MovesDone(op *topologyv1.Operation) (n int) {
	for _, m := range op.GetMoves() {
		if m.GetDone() {
			n++
		}
	}
	return n
}

// Share says how much of a backup or restore is done.
func (d *OperationDoc) Share() string {
	text := display.SizeText(d.MovedBytes)
	if d.TotalBytes > d.MovedBytes && d.EndedAt == nil || d.TotalBytes > 0 && d.Kind != clusterstate.KindConvert {
		text += " of about " + display.SizeText(d.TotalBytes)
	}
	if d.LeftMs > 0 {
		text += fmt.Sprintf(", %s left", display.MillisText(d.LeftMs))
	}
	return text
}

// Progress says how much of an operation is done.
func (d *OperationDoc) Progress() string {
	if CountsBytes(d.Kind) {
		return d.Share()
	}
	return fmt.Sprintf("%d of %d %s", d.MovesDone, d.Moves, d.Steps())
}

// Steps names the parts of an operation.
func (d *OperationDoc) Steps() string {
	switch d.Kind {
	case clusterstate.KindReplicas:
		return "replicas"
	case clusterstate.KindQuorums:
		return "steps"
	}
	return "moves"
}

func (d *OperationDoc) Write(w io.Writer) {
	pairs := []string{
		"operation", fmt.Sprintf("%d, %s", d.ID, d.Kind),
		"what", d.Title,
		"state", d.State,
	}
	if CountsBytes(d.Kind) {
		pairs = append(pairs, "done", d.Share())
	} else {
		pairs = append(pairs, d.Steps(), fmt.Sprintf("%d of %d done", d.MovesDone, d.Moves))
	}
	if !ChangesNamespace(d.Kind) && !CountsBytes(d.Kind) {
		pairs = append(pairs, "copied", fmt.Sprintf("%s, %s", display.SizeText(d.MovedBytes), display.Plural(d.MovedRecords, "record")))
	}
	pairs = append(pairs, "took", display.MillisText(d.TookMs))
	if d.WaitsFor != "" {
		pairs = append(pairs, "waits for", d.WaitsFor)
	}
	if d.Failure != "" {
		pairs = append(pairs, "failure", d.Failure)
	}
	display.Fields(w, pairs...)
	tab := display.NewTable(">VNODE", ">SLOT", "FROM", "TO", "PHASE", ">COPIED", "WAITS FOR")
	for _, p := range d.Moving {
		tab.Add(p.Vnode, p.Slot, p.From, p.To, p.Phase, display.SizeText(p.Bytes), p.WaitsFor)
	}
	tab.WriteBelow(w)
}

func WriteOperations(w io.Writer, docs []*OperationDoc) {
	if len(docs) == 0 {
		fmt.Fprintln(w, "no operation has changed the ring yet")
		return
	}
	tab := display.NewTable(">ID", "KIND", "STATE", ">MOVES", ">COPIED", ">TOOK", "WHAT")
	for _, d := range docs {
		moves, copied, what := fmt.Sprintf("%d/%d", d.MovesDone, d.Moves), display.SizeText(d.MovedBytes), d.Title
		switch {
		case CountsBytes(d.Kind):
			moves = "-"
			if d.EndedAt == nil {
				what += ": " + d.Share()
			}
		case ChangesNamespace(d.Kind):
			copied = "-"
		}
		tab.Add(d.ID, d.Kind, d.State, moves, copied, display.MillisText(d.TookMs), what)
	}
	tab.Write(w)
}
