// Package invariant lists what Kvasir guarantees, whatever fails. Comments, errors, tests, docs and
// the simulation refer to a guarantee by its name here; docs/internals/testing.md says how each one is checked.
package invariant

// Name is the name of an invariant.
type Name string

const (
	// NoLostWrite: an acknowledged write, or one that supersedes it, is never lost while at most
	// W−1 of its replicas lose their disks before the others have replaced them. It survives when
	// all processes are killed at once.
	NoLostWrite Name = "NoLostWrite"

	// StrongReads: a strong read returns every write that was acknowledged before the read began,
	// or a greater version, also while the topology changes.
	StrongReads Name = "StrongReads"

	// MonotonicReads: what a client reads never goes back to an older version, and a client reads
	// its own writes, if its quorums intersect and R > 1.
	MonotonicReads Name = "MonotonicReads"

	// LaterWritesStay: of two writes of a key that a majority acknowledges, the second of which begins after
	// the first was acknowledged or read, the second supersedes the first, whatever the clocks say.
	// That also holds if the client of the first write has lost its reply, and repeats it.
	LaterWritesStay Name = "LaterWritesStay"

	// ReplicasConverge: once faults end, hints, read repair and anti-entropy bring all replicas of
	// a vnode to the same records.
	ReplicasConverge Name = "ReplicasConverge"

	// DeletedStaysDeleted: a tombstone or an expired record is removed only under a certificate, so
	// that nothing it hides can return.
	DeletedStaysDeleted Name = "DeletedStaysDeleted"

	// JoinInAnyOrder: join is commutative, associative and idempotent.
	JoinInAnyOrder Name = "JoinInAnyOrder"

	// OnlyOwnersServe: a node serves a vnode only in an epoch and a phase in which it is one of the
	// vnode's replicas.
	OnlyOwnersServe Name = "OnlyOwnersServe"

	// QuorumsIntersect: every write quorum of an epoch intersects every read quorum of any other
	// epoch that is in use at the same time.
	QuorumsIntersect Name = "QuorumsIntersect"

	// DistinctReplicas: a vnode has as many slots as the largest N in use, on distinct nodes. The
	// first N of each namespace lie in distinct zones when there are enough zones.
	DistinctReplicas Name = "DistinctReplicas"

	// NoReuse: no two data directories ever have the same incarnation, and the versions that an
	// incarnation issues strictly increase, also over restarts.
	NoReuse Name = "NoReuse"

	// NoOrchestratorNeeded: reads and writes give the same answers while all orchestrators are down.
	// Reports, and namespaces with synchronous reporting, are the exception.
	NoOrchestratorNeeded Name = "NoOrchestratorNeeded"

	// MajorityDecides: orchestrators without a majority change nothing.
	MajorityDecides Name = "MajorityDecides"

	// ExactReports: a report by copies in sync contains every write that was acknowledged before the
	// report began.
	ExactReports Name = "ExactReports"

	// RefusalChangesNothing: a refused request changes nothing, and the error says why it was refused.
	RefusalChangesNothing Name = "RefusalChangesNothing"

	// RevokedIsRefused: once a change that takes a right from a user is acknowledged, every node refuses
	// what the user may no longer do, on open connections too. Only the nodes that the response names may
	// not have heard of the change.
	RevokedIsRefused Name = "RevokedIsRefused"

	// BoundedQueues: every queue, cache and buffer has a bound. Beyond it work is refused or marked
	// for repair, never silently dropped.
	BoundedQueues Name = "BoundedQueues"

	// OperationsEnd: once no faults occur, each operation ends and each client is served, while the
	// load continues.
	OperationsEnd Name = "OperationsEnd"

	// SlownessIsContained: one slow node or orchestrator does not slow the clients of the others, and a
	// cluster whose disks are all slow still serves.
	SlownessIsContained Name = "SlownessIsContained"

	// MovesLeaveSpace: a node stores no moved data in the disk space that it keeps for clients, so the
	// cluster's own work does not make it refuse writes.
	MovesLeaveSpace Name = "MovesLeaveSpace"

	// CleanStop: a process that stops waits for all its goroutines, and loses nothing acknowledged.
	CleanStop Name = "CleanStop"

	// OnlyWrittenIsRead: every value that is read was written to that key. A write that failed for
	// certain is never seen, and one whose outcome is unknown takes effect at most once.
	OnlyWrittenIsRead Name = "OnlyWrittenIsRead"

	// Linearizable: in a conditional namespace, each operation takes effect at one moment between its
	// request and its answer, and at most once.
	Linearizable Name = "Linearizable"

	// Serializable: a transaction changes all its keys at one moment between its request and its answer, or
	// none, and a get of several keys shows them as they were at one such moment.
	Serializable Name = "Serializable"

	// BoundedStaleness: a local read sees the writes of its connection, and all writes that were acknowledged a second before it began.
	BoundedStaleness Name = "BoundedStaleness"

	// WatchMissesNothing: when a watch tells a watermark, it has told every acknowledged write up to that
	// time, or a later one of its key.
	WatchMissesNothing Name = "WatchMissesNothing"

	// ExpiryMissesNothing: when a watch of expiries tells a watermark, it has told each value that has expired by then, and no other.
	ExpiryMissesNothing Name = "ExpiryMissesNothing"

	// NothingInClear: a process with a key writes no file of its store unencrypted, and uses no key stream twice.
	NothingInClear Name = "NothingInClear"

	// NoRegression: a replica never replaces a record by an older one, and never serves a corrupt one.
	NoRegression Name = "NoRegression"
)
