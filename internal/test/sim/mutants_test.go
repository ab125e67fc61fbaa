//go:build mutants

package sim_test

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// A plantedBug has a name, what it does wrong, and the faults with which it is found. "" stands for
// those of make sim. Some bugs need a situation that is rare among all faults.
type plantedBug struct{ name, what, faults string }

var mutants = slices.Concat(generalBugs, backupBugs, partitionBugs, feedBugs, snapshotBugs, conversionBugs, promotionBugs, evictionBugs,
	flushBugs, flushedStandbyBugs, flushedBackupBugs, fieldBugs, tableBugs)

// reachedBy reports whether a seed runs the code that has the bug.
func (b plantedBug) reachedBy(seed uint64) bool {
	cfg := sim.RunConfig{Seed: seed}.Drawn()
	switch {
	case slices.Contains(backupBugs, b):
		return sim.HasBackups(cfg)
	case slices.Contains(partitionBugs, b):
		return sim.HasPartitions(cfg)
	case slices.Contains(feedBugs, b):
		return sim.HasFeeds(cfg)
	case slices.Contains(snapshotBugs, b):
		return cfg.Has(sim.Snapshots)
	case slices.Contains(conversionBugs, b):
		return cfg.Has(sim.Conversions)
	case slices.Contains(promotionBugs, b):
		return cfg.Has(sim.Promotions)
	case slices.Contains(evictionBugs, b):
		return cfg.Has(sim.Eviction)
	case slices.Contains(flushBugs, b):
		return cfg.Has(sim.Flushes)
	case slices.Contains(flushedStandbyBugs, b):
		return cfg.Has(sim.Flushes) && cfg.Has(sim.Standbys)
	case slices.Contains(flushedBackupBugs, b):
		return cfg.Has(sim.Flushes) && cfg.Has(sim.Backups)
	case slices.Contains(fieldBugs, b):
		return cfg.Has(sim.Fields)
	case slices.Contains(tableBugs, b):
		return cfg.Has(sim.Tables)
	}
	return true
}

var generalBugs = []plantedBug{
	{"ack-before-sync", "a write is acknowledged before it is synced", ""},
	{"reply-before-sync", "a read answers with what is not synced yet", ""},
	{"one-ack-too-few", "a write waits for W−1 acknowledgements", ""},
	{"unknown-called-failed", "a write whose outcome is unknown is said to have failed", ""},
	{"hint-lost-at-restart", "hints on disk are forgotten at a restart", ""},
	{"reversed-tie", "of two versions with one time the lower incarnation wins", ""},
	{"repair-writes-older", "read repair sends the older record", ""},
	{"repair-only-stale", "read repair mends only the stale among the R", "lonely-writes"},
	{"stale-epoch-accepted", "a replica serves requests of epochs before a change", ""},
	{"clock-not-durable", "the clock's high-water mark is not written", ""},
	{"lost-tail-unnoticed", "a log that lost its tail is served from", "lost-disks"},
	{"slow-node-not-avoided", "a slow node continues to propose, and clients continue to use it", "sickness"},
	{"reservation-stays-short", "the clock reserves 100 ms ahead, however slow the disk is", "sickness"},
	{"slow-leader-stays", "an orchestrator with a slow disk continues to lead", "sickness"},
	{"fill-takes-the-reserve", "a node is filled until it refuses the writes of clients", "nearly-full-disks,ring-changes"},
	{"old-copy-votes", "a node votes with an old copy of its data directory", "old-copies"},
	{"duplicate-incarnation", "a new data directory gets the incarnation of the old one", ""},
	{"token-ignored", "a client's token does not advance the coordinator's clock", ""},
	{"overtaken-ignored", "a write is acknowledged although its key had a later record", ""},
	{"repeat-overwrites", "a repeated write replaces what was written after its first try", ""},
	{"expired-served", "expired values are served", ""},
	{"expired-revived-by-repair", "anti-entropy forgets when values expire", ""},
	{"repair-skips-tombstones", "anti-entropy leaves tombstones out", ""},
	{"gc-without-certificate", "every node removes what is dead by itself", ""},
	{"certificate-without-promises", "a certificate does not wait for the promises of replicas that are down", ""},
	{"least-version-ignored", "a read does not look for the version that its client has seen", "lonely-writes"},
	{"scan-believes-one", "a scan emits what one of several replicas that differ has", ""},
	{"one-version-for-a-batch", "the operations of a batch share a version", ""},
	{"ttl-as-new-write", "a change of a TTL writes the value that it read with a new version", ""},
	{"wrong-phase-read", "the incoming node is read before it is filled", ""},
	{"early-sender-drop", "the old node deletes its records before the move is committed", ""},
	{"not-owner-accepted", "a node serves requests of epochs before a move, and vnodes that it does not own", ""},
	{"flat-pending-counts", "a write counts nodes, not slots with both of theirs", ""},
	{"advance-on-live-nodes", "a phase ends when all live nodes have taken it in, however few slots they are", ""},
	{"no-wipe", "what is left of an earlier assignment is neither swept nor wiped", ""},
	{"advance-unfilled", "a slot is read at the incoming node before that is filled", ""},
	{"two-transitions", "two slots of a vnode are in transition at once", ""},
	{"cache-from-blind-merge", "a blind merge makes an entry of the version cache exact", "late-hints"},
	{"latest-after-restart", "after a restart any record is taken for the latest of its key", "late-hints"},
	{"freeze-ignored", "nodes are given up however many are suspect", sim.Autonomy},
	{"end-before-whole", "a dead node's process and disk are ended as its recovery begins", sim.Autonomy},
	{"followers-provision", "every orchestrator calls the provisioner, not the leader alone", sim.Autonomy},
	{"ack-before-eviction", "a write leaves a copy out once its eviction has begun", sim.Reporting},
	{"lease-ignored", "a reporting node answers for its copies in sync without a lease", sim.Reporting},
	{"lease-not-awaited", "the leader does not wait for the end of a lease", sim.Reporting},
	{"stale-as-in-sync", "copies that are behind answer as if they were in sync", sim.Reporting},
	{"join-unchecked", "a copy joins without being compared with what was written before", sim.Reporting},
	{"rights-kept", "a node checks the calls of an open stream by the rights of its user when it was opened", ""},
	{"change-not-awaited", "a change of rights is acknowledged before the nodes have applied it", "revocations"},
	{"cached-record-kept", "a cached record outlives a write to its key", sim.Reporting},

	{"round-without-promise", "a round of a conditional namespace asks for no promise", ""},
	{"accept-below-promise", "a replica accepts a ballot below its promise", ""},
	{"settled-by-its-ballot", "to settle a key changes its version", ""},
	{"expiry-by-one-clock", "each coordinator judges expiry by its own clock", "clocks"},
	{"accept-ignores-base", "a replica accepts a chained round although it has promised a ballot above the base", "broken-chains"},
	{"order-ignores-base", "a round takes the greatest version for the greatest ballot", "broken-chains"},
	{"chained-read-unconfirmed", "a chained round that writes nothing answers without asking a replica", "broken-chains"},
	{"emptied-orchestrator-votes", "an orchestrator that lost its directory votes", ""},
	{"orchestrator-promoted-at-once", "a new orchestrator becomes a voter before it has caught up", "replaced-orchestrators"},
	{"orchestrator-removed-without-majority", "an orchestrator is removed although no majority of the others is running", "replaced-orchestrators"},

	{"lock-ignored", "a write changes a key that a transaction has locked", ""},
	{"lock-not-looked-at", "a get returns the old value of a locked key, whatever became of the transaction", ""},
	{"given-up-unmarked", "a transaction is given up without a refusal at a key", ""},
	{"any-value-equals", "a condition on the bytes of a value is met by any value", ""},
	{"lock-ignores-bounds", "a transaction over several partitions ignores the bounds of a number", ""},
	{"leftovers-stay", "nobody ends locks and marks of keys that are not touched again", ""},
}

var conversionBugs = []plantedBug{
	{"transaction-outlives-its-rule", "a transaction writes pages by the partition rule from before a switch", ""},
	{"one-partition-left-to-scan", "a copier leaves all changes to the scan of a namespace with one partition", ""},
	{"start-by-ignored", "a conditional namespace takes a write after the time by which it had to start", ""},
	{"copy-loads-values", "a copier's round reads the values that it replaces", ""},
	{"notes-taken-for-pages", "a copier asks the source for the owner of each note of a RENAME, and then waits for the feed", ""},
}

var promotionBugs = []plantedBug{
	{"moment-not-read-from-log", "a promotion goes by what the orchestrators remember", ""},
}

var evictionBugs = []plantedBug{
	{"overwrite-counted-twice", "the size of a namespace keeps the values that were replaced", ""},
}

var flushBugs = []plantedBug{
	{"carried-rows-not-cleared", "a flush spares the rows that its head carries", ""},
	{"cache-outlives-clearing", "a proposer keeps the rows that it has cleared", ""},
	{"stored-tombstones-ignored", "a read believes a replica that has missed a flush", ""},
	{"watch-ignores-clearing", "a watch passes a flush without a new list", ""},
	{"recent-rows-counted-twice", "DBSIZE counts a key both in the head and among the stored rows", ""},
	{"census-of-one-replica", "DBSIZE believes one replica", ""},
	{"expired-keys-counted", "DBSIZE counts keys that have expired", ""},
}

var flushedStandbyBugs = []plantedBug{
	{"copier-ignores-clearing", "a standby keeps the keys that were flushed", ""},
}

var flushedBackupBugs = []plantedBug{
	{"backup-ignores-clearing", "a backup keeps the keys that were flushed during its scan or its archive", ""},
}

var fieldBugs = []plantedBug{
	{"expired-fields-counted", "HLEN counts expired fields until the sweeper has removed them", ""},
	{"overwritten-field-expires", "a field that is written without an expiry keeps its old one", ""},
}

var backupBugs = []plantedBug{
	{"backup-asks-one", "a backup reads one replica of each key", ""},
	{"backup-is-a-scan", "a backup of a namespace with a feed lacks the changes that were made during its scan", ""},
}

var tableBugs = []plantedBug{
	{"old-entry-stays", "a record keeps the entry of its former values in an index", ""},
	{"duplicate-accepted", "a unique index accepts a second record with the same values", ""},
	{"outdated-schema-writes", "a program writes to a table although it does not declare one of its indexes", ""},
	{"building-index-not-maintained", "writes ignore an index until it is ready", ""},
	{"index-not-filled", "an added index lacks the records that were there before", ""},
}

var partitionBugs = []plantedBug{
	{"phantom-ignored", "a transaction commits although a key has appeared in a range that it has scanned", ""},
	{"scans-not-validated", "the scans and the gets of a transaction show different moments", ""},
	{"head-not-overlaid", "a read of a partition ignores the rows in its head", ""},
	{"rows-of-one-replica", "stored rows are read from one replica", ""},
	{"rows-not-carried", "a new head drops rows that are not flushed", ""},
	{"cache-outlives-its-head", "a proposer keeps its rows after another one has written the head", "broken-chains"},
	{"left-out-rows-lost", "a round does not take back the rows that an undecided head has left out", "broken-chains"},
	{"written-row-not-cached", "a proposer keeps the old value of a row that it has written", ""},
	{"page-not-written-again", "changes of a collection's older pages are dropped", ""},
	{"old-score-stays", "a member of a sorted set keeps its old rank, too", ""},
	{"moved-element-stays", "LMOVE writes only the list that it pushes to", ""},
	{"live-pages-swept", "pages are swept although their collection exists", ""},
	{"trash-forgotten", "the pages of a range that was cut off are never deleted", "large-programs"},
	{"partition-lock-ignored", "reads see a part of a large program", "large-programs"},
	{"large-program-torn", "watches and backups see a part of a large program", "large-programs"},
	{"heads-stay-open", "the head of a quiet partition is never pruned", ""},
	{"ledger-pages-ignored", "a request runs again once it has left the ledger of the head", ""},
	{"rows-not-repaired", "anti-entropy leaves the rows of partitions out", ""},
	{"head-not-logged", "the writes of a partition leave no rows in the log of changes", ""},
	{"scan-without-flush", "a scan over partitions misses the rows in open heads", ""},
	{"copies-get-rows-later", "a write of a partition is acknowledged before copies for reports have its rows", sim.Reporting},
}

var feedBugs = []plantedBug{
	{"feed-carries-one-write", "a note repeats only the last write of an undecided round", ""},
	{"feed-carries-no-proof", "a note does not name the last round that was known to be decided", ""},
	{"feed-hint-decides", "a hint completes the majority of a round, without its note", ""},
	{"feed-no-lookahead", "a watermark passes a transaction of which the reader has only a part", ""},
	{"expiry-outlives-its-value", "a value whose expiry was changed expires at the former time, too", ""},
	{"expiry-overwritten-without-trace", "a watch that resumes misses an expired value that was overwritten", ""},
	{"expiry-collected-without-trace", "a watch that resumes misses an expired value that was collected", ""},
}

var snapshotBugs = []plantedBug{
	{"snapshot-without-pending", "a snapshot takes all records as the images have them", ""},
	{"snapshot-ignores-locks", "a snapshot has the old value of a locked key, whatever became of the transaction", ""},
	{"snapshot-without-heads", "a snapshot lacks the rows that only a head has", ""},
	{"snapshot-asks-one", "a snapshot is read from one replica", ""},
}

// testedMutants are planted bugs that a run rarely finds, with the tests that do. Most break rules of
// internal/core/caspaxos/DESIGN.md.
var testedMutants = []struct{ name, what, pkg, test string }{
	{"ingested-sets", "files that vnodes move in hold Sets, not Merges", "storage", "TestIngestedRecordsJoin"},
	// In a run, orchestrators catch up within milliseconds, and keep their addresses.
	{"orchestrator-votes-before-catching-up", "an emptied orchestrator acts on the voters at the beginning of the log", "raftgroup", "TestServerThatCatchesUpElectsNobody"},
	{"any-orchestrator-answers", "a reply counts for the orchestrator that had the address before", "raftgroup", "TestServerAtAnotherAddressCountsOnce"},
	// In a run, the next change of the topology has the node delete them again.
	{"hint-to-ex-owner", "hints go to nodes that have handed the vnode over", "handoff", "TestFormerOwnerGetsNothing"},
	{"log-copy-chases-its-end", "a new node copies a log until it has caught up with the writers", "regions", "TestAMoveEndsWhileAFeedGrows"},
	{"stream-chases-appended-keys", "a new node paces the records that were written during its stream", "regions", "TestAMoveEndsWhileKeysAreAppended"},
	{"fill-begins-again", "a vnode is filled from its first namespace again whenever another one changes", "regions", "TestAMoveEndsWhileNamespacesChange"},
	// In a run, later writes of the same keys hide the loss.
	{"synced-bytes-unchecked", "damage at the end of a manifest or log is taken for an interrupted write", "storage", "TestAFlippedBitAtTheEndOfTheManifest"},
	{"stub-outlives-its-entry", "a log is trimmed although a head still has its rows there", "storage", "TestAHeadOutlivesItsEntry"},
	{"cached-header-kept", "a cached header outlives a write to its key", "storage", "TestCachedHeadersFollowTheStore"},
	{"promises-forgotten", "a replica forgets its promises at a restart", "storage", "TestPromises"},
	{"unfilled-votes", "a node that is being filled speaks for its slot", "caspaxos", "TestPoll"},
	{"greatest-read", "a get answers what one replica has accepted", "caspaxos", "TestPoll"},
	{"refused-by-undecided", "a condition is judged by what may never be decided", "caspaxos", "TestModel"},
	{"refusal-unmarked", "a request that may have been accepted is refused without a trace", "caspaxos", "TestRefusalOfASentRequest"},
	{"requests-not-kept", "a repeated request is carried out again", "caspaxos", "TestModel"},
	{"forgotten-without-trace", "a request is carried out again after the record has forgotten it", "caspaxos", "TestRequestsAreForgotten"},
	{"undecided-copied", "anti-entropy copies what may never be decided", "antientropy", "TestConditionalRecordsAreNotCopied"},
	{"clocks-not-adopted", "a new node accepts ballots below the promises of its sources", "handoff", "TestNewcomersOfConditionalNamespaces"},
	{"newcomer-unchecked", "a new node votes for what one replica has accepted", "handoff", "TestNewcomersOfConditionalNamespaces"},
	{"collected-without-trace", "removing a dead record removes all trace of its requests", "caspaxos", "TestPoll"},
	{"chained-after-failure", "a round is chained although the one before has failed", "coordinator", "TestNoChainAfterAFailure"},
	{"chained-across-epochs", "a round relies on the promises of other replicas", "coordinator", "TestNoChainAcrossEpochs"},
	{"chained-near-expiry", "a chained round judges expiry by its own clock", "coordinator", "TestNoChainNearAnExpiry"},
	{"settled-below-an-orphan", "a key is settled below the version of an orphan", "coordinator", "TestOrphansAreSettled"},
	{"collected-by-version", "a chained round is accepted although its base is below the promise of garbage collection", "coordinator", "TestABaseBelowThePromiseOfCollection"},
	{"rows-above-base", "rows of a later round are mixed with those of an orphan", "coordinator", "TestRowsAboveTheBaseAreNotMixedIn"},
	{"left-out-rows-read", "a read believes a majority about rows that an undecided head has left out", "coordinator", "TestAReadOfRowsThatWereLeftOut"},
	{"absent-head-stands", "a proposer keeps its rows although a head may have been written and collected", "partition", "TestCacheModel"},
	{"unwritten-page-absent", "a page counts as absent because a program meant to create it", "partition", "TestAPageThatIsNotWrittenAfterAll"},
	{"manifest-first", "a backup has a manifest before its records", "backup", "TestABackupGoesOn"},
	{"deletions-left-out", "a backup forgets which keys were deleted since the last one", "backup", "TestEachBackupIsWhole"},
	{"unread-counts", "a backup counts as made although no other node has read it back", "sim", "TestBackupsAreReadBack"},
	{"lookup-for-each-caller", "a lookup ends with the attempt to connect that began it", "resolver", "TestCallersWithLessPatienceThanALookupTakes"},
	{"set-back-with-the-clocks", "the time of the cluster is set back with its clocks", "sim", "TestClocksSetBack"},
	{"expiry-by-the-reader", "in ordinary namespaces each node judges by its own clock what has expired", "sim", "TestExpiredForAll"},
	{"copies-accept", "copies for reports take part in rounds", "coordinator", "TestReportingReplicasLearnWhatIsDecided"},
	{"feed-sweep", "a mirror keeps keys that a list does not name", "client", "TestMirrorSwapsInAList"},

	// These break rules of internal/core/txn/DESIGN.md.
	{"condition-not-locked", "a key that only has a condition is not locked", "caspaxos", "TestSteps"},
	{"refused-lock-unmarked", "a key refuses a transaction without a trace", "caspaxos", "TestSteps"},
	{"mark-not-kept", "the first key forgets a transaction while other keys are locked", "caspaxos", "TestSteps"},
	{"transaction-forgotten-without-trace", "a key that has dropped a refusal can be locked", "caspaxos", "TestSteps"},
	{"forgotten-undecided", "a transaction counts as forgotten by the promise of one replica", "caspaxos", "TestForgottenWithoutARecord"},
	{"lock-collected", "a dead record is removed with its lock or mark", "record", "TestLockedRecordsLast"},
	{"range-ignores-locks", "a scanned range counts as unchanged although another transaction has locked a key in it", "txn", "TestRangesModel"},
	{"guard-locked-at-once", "a transaction checks its ranges before it has locked its other keys", "coordinator", "TestRangesAreCheckedAfterAllOtherLocks"},
	{"guard-votes-again", "a repeated lock checks the ranges of a transaction that has committed", "txn", "TestRangesModel"},
	{"forgotten-taken-for-refused", "a transaction that a key has forgotten counts as refused", "txn", "TestFates"},
	{"first-key-not-read-again", "the locked key is read again instead of the first one", "txn", "TestFates"},
	{"first-key-last", "other keys are carried out before the first one", "coordinator", "TestTraceOfATransaction"},
	{"hasty-unlock", "a coordinator that is told 'forgotten' says that nothing was written", "coordinator", "TestForgottenMeanwhile"},
	{"since-rises", "the Since of a transaction rises while it waits", "coordinator", "TestForgottenWhileItWaits"},
	{"read-only-once", "a get of several keys reads them once", "coordinator", "TestGetAllSeesOneMoment"},
	{"restored-over-locks", "a restore replaces a lock", "coordinator", "TestRestoreWaitsForLocks"},

	// These break rules of internal/node/feed/DESIGN.md.
	{"feed-commit", "a row is written after the commit of its record", "feed", "TestRowsSurviveACrash"},
	{"feed-collect", "rows are removed with their tombstones", "feed", "TestDeletionsOutliveTombstones"},
	{"feed-refuse", "a write below the closed time is stored, with a late row", "feed", "TestClosedTimeIsRefused"},
	{"feed-restart", "a restart forgets the closed time", "feed", "TestClosedTimeIsRefused"},
	{"feed-gate", "a log is read while older writes are being applied", "feed", "TestClosingWaitsForApplies"},
	{"feed-one", "the watermark follows the log of one slot", "feed", "TestWatermarkNeedsEnoughLogs"},
	{"feed-both", "of a moving slot only the node that is read closes", "feed", "TestBothNodesOfASlotClose"},
	{"feed-late", "hints and repairs leave no rows below the closed time", "feed", "TestLateRecordsAreTold"},
	{"feed-token", "the token is the watermark alone", "feed", "TestSkippedLogsAreRead"},
	{"feed-first", "after a change of the ring, all logs are read from the watermark on", "feed", "TestSkippedLogsAreRead"},
	{"feed-agree", "what one log has is sent at once", "feed", "TestLonelyWritesAreNotTold"},
	{"feed-adopt", "a newcomer knows of no closed time", "feed", "TestNewcomersGetLogs"},
	{"feed-copy", "a newcomer gets records without their rows", "feed", "TestNewcomersGetLogs"},
	{"feed-anew", "no new row is made where the sources of a newcomer differ", "feed", "TestSourcesThatDifferMakeARow"},
	{"feed-preview", "a consumer gets the watermark of the reachable logs", "feed", "TestPreviewSkipsNothing"},
	{"feed-begin", "a log that was trimmed is read like a whole one", "feed", "TestShortLogsAreListed"},
	{"feed-order", "a list is read before the logs close its time", "feed", "TestWritesDuringAList"},
	{"expiry-during-a-large-program", "a value expires for a watch although a large program has replaced it in time", "feed", "TestALargeProgramAvertsAnExpiry"},
	{"trace-ignores-the-lock", "a search believes the trace of a value that a large program has replaced in time", "feed", "TestALargeProgramAvertsAnExpiry"},
	{"large-program-before-a-read", "a large program finds a value that a reader has found expired", "feed", "TestWatchesAgreeWithALargeProgramOnWhatHasExpired"},
	{"expiry-not-averted", "a value expires for a watch although a transaction has locked it in time", "feed", "TestATransactionAvertsAnExpiry"},
	{"expiry-unverified", "a watch believes a single replica that a value has expired", "feed", "TestAStaleReplicaCausesNoExpiry"},
	{"expiry-without-look-back", "a search for expiries believes the replicas about recent writes", "feed", "TestWritesThatArriveOutOfOrder"},
	{"feed-times-alone", "a decided round proves another one of the same timestamp", "feed", "TestRoundsOfOneTimestamp"},
	{"feed-passes-locks", "a watermark passes a transaction that has locked a key", "changelog", "TestDecided"},
	{"feed-forgets-clearings", "a write counts as failed because a flush has removed its record", "feed", "TestAFlushRefutesNoWrite"},
	{"feed-presumes-alone", "a write counts as collected although another key shows that its round has failed", "partition", "TestFeedModel"},
	{"rows-before-head", "rows count that were read before the head was found", "coordinator", "TestRowsAreReadAfterTheHead"},
	{"rows-above-head", "rows of a later round are mixed with those of the head", "coordinator", "TestRowsOfLaterRoundsAreNotMixedIn"},
	{"rows-not-confirmed", "a round believes the rows of its own replica", "coordinator", "TestUndeclaredRowsOfAStaleProposer"},
	{"undecided-head-flushed", "the rows of a head are stored before it is decided", "coordinator", "TestOnlyDecidedRowsAreStored"},
	{"failed-flush-counts", "a head drops rows whose flush has failed", "coordinator", "TestAFlushBelowThePromiseGetsANewBallot"},
	{"flush-below-promise", "a flush is accepted below the promise of garbage collection", "coordinator", "TestAFlushBelowThePromiseGetsANewBallot"},
	{"undecided-rows-not-rewritten", "a round carries undecided rows with their old ballot", "partition", "TestFeedModel"},
	{"undecided-rows-read", "a read returns rows of a head that one replica has accepted", "coordinator", "TestUndecidedRowsAreSettledBeforeTheyAreRead"},
	{"forwarded-as-new", "a change whose proposer did not answer counts as never sent", "coordinator", "TestAProposerThatDoesNotAnswer"},
	// These break rules of internal/core/partition/workspace/DESIGN.md and internal/redis/collection/DESIGN.md.
	{"large-rows-not-confirmed", "a large program believes the rows of its own replica", "workspace", "TestLargeProgramModel"},
	{"commit-without-lock", "a large program commits although it has lost its lock", "workspace", "TestLargeProgramModel"},
	{"segment-not-staged", "a large program commits without one of its segments", "workspace", "TestLargeProgramModel"},
	{"redo-ends-early", "a redo log is not rolled forward to its end", "workspace", "TestLargeProgramModel"},
	{"redo-not-noted", "a large program runs again when it is repeated", "workspace", "TestLargeProgramModel"},
	{"stale-name-counts", "a member of a sorted set keeps its score after its range was cut off", "collection", "TestCutRanges"},
	// These break rules of internal/core/twophase/DESIGN.md.
	{"shard-lock-ignored", "a round serves other requests while its shard is locked", "twophase", "TestModel"},
	{"partition-lock-ignored", "a read does not wait for a locked shard", "sim", "TestAReadWaitsForALockedShard"},
	{"secondaries-locked-first", "a transaction locks its primary last", "twophase", "TestModel"},
	{"commit-under-lost-lock", "a transaction commits although it has lost its lock, and got it again", "twophase", "TestModel"},
	{"writes-applied-twice", "a secondary applies its writes again after a late Lock", "twophase", "TestModel"},
	{"primary-unlocked-early", "the commit unlocks the primary", "twophase", "TestModel"},
	{"secondary-unlocked-alone", "a secondary is unlocked without asking the primary", "twophase", "TestModel"},
	{"batch-not-noted", "a program across shards runs again when it is repeated", "twophase", "TestModel"},
	{"late-lock-logged", "a late copy of a step logs the lock of a shard after its programs", "partition", "TestOnlyANewStepLogsALockAgain"},
	{"shard-lock-not-logged", "the watermark passes a locked shard", "sim", "TestAWatchWaitsForALockedSecondary"},
	{"snapshot-without-decision", "a snapshot lacks the writes that a secondary has not got yet", "sim", "TestASnapshotHasTheWritesOfALockedSecondary"},
	{"lock-waits-long", "a transaction keeps its shards locked while it waits for a further one", "sim", "TestATransactionThatWaitsForAShardFreesItsOthers"},
	// These break rules of internal/core/localread/DESIGN.md.
	{"local-read-passes-a-lock", "a local read answers while a transaction has locked the shard", "sim", "TestALocalReadWaitsForALockedShard"},
	{"local-read-outlives-its-confirmation", "a proposer answers although it has heard no majority for long", "localread", "TestModel"},
	{"local-read-misses-own-write", "a connection misses a write that another node has proposed for it", "localread", "TestModel"},
	{"local-read-passes-a-proposal", "a local read misses a write that a majority has accepted", "localread", "TestModel"},
	{"local-read-mixes-rounds", "a local read has rows of two rounds", "localread", "TestModel"},
	// These break rules of internal/core/partition/CLEARING.md.
	{"carried-tombstones-ignored", "a flush counts only once its range tombstones are stored", "partition", "TestRangeTombstonesCountWhileOnlyTheHeadHasThem"},
	{"range-tombstones-forgotten", "a replica forgets a flush at a restart", "storage", "TestRangeTombstonesHideRowsAfterARestart"},
	{"ingested-tombstones-ignored", "a new replica keeps the rows that a source has failed to flush", "regions", "TestANewReplicaGetsAFlush"},
	{"snapshot-without-tombstones", "a snapshot believes a replica that has missed a flush", "regions", "TestAReplicaMissesAFlush"},
	// These break rules of internal/core/space/DESIGN.md.
	{"moves-ignore-space", "the leader begins moves that do not fit", "sim", "TestAReplacementWaitsForDiskSpace"},
	{"fill-takes-the-reserve", "a node is filled until it refuses the writes of clients", "sim", "TestAnAbortEndsOnFullDisks"},
	{"abort-waits-for-space", "an abort waits for slots that have no disk space", "sim", "TestAnAbortEndsOnFullDisks"},
	{"copy-takes-the-reserve", "a conversion copies until a node refuses the writes of clients", "sim", "TestCopiesLeaveTheReserve"},
	// These break rules of internal/node/quota/DESIGN.md.
	{"size-limit-ignored", "a namespace that is full takes more records", "redis", "TestFullNamespace"},
	// These break rules of internal/control/cutover/DESIGN.md.
	{"reads-not-held", "reads continue during a hold", "regions", "TestAHoldOutlastsTheOrchestrators"},
	{"cutover-unsettled", "the replicas of a plain source are not compared", "regions", "TestAWriteOnOneReplicaIsConverted"},
	{"cutover-with-weak-writes", "one replica acknowledges a write just before a switch", "regions", "TestAWeakWriteBeforeTheSwitch"},
	{"hold-without-all-nodes", "a switch does without the nodes that are cut off", "regions", "TestAWriteOnOneReplicaIsConverted"},
	{"hold-without-quiet", "a switch does not wait for the requests that have begun", "coordinator", "TestANodeIsNotQuietDuringAWrite"},
	{"copier-stops-early", "the copier stops before it has the last writes", "regions", "TestConversionsKeepServing"},
	{"switch-after-its-hold", "a switch is made although its hold was lifted", "cutover", "TestASwitchNamesItsHold"},
	{"floor-ignored", "a request from before a conversion counts again", "regions", "TestARepeatedRequestDoesNotCountAgain"},
	{"moment-before-horizon", "a copy counts as a moment although its scan is ahead of the feed", "regions", "TestPromotionAndTheReturnOfThePrimary"},
	{"copy-skips-expiries", "a copy keeps an expiry that has changed", "regions", "TestChangesAfterTheScan"},
	{"join-skips-expiries", "a copy that is joined keeps an expiry that has changed", "coordinator", "TestNoRoundRunsAmongJoins"},
	{"round-among-joins", "a round runs in a copy that is joined", "coordinator", "TestNoRoundRunsAmongJoins"},
	{"deletions-left-to-scan", "a copier leaves out a deletion that the scan has not reached", "regions", "TestChangesDuringTheScan"},
	{"scanned-keys-left-to-scan", "a copier leaves out a change that the scan has passed", "regions", "TestChangesDuringTheScan"},
	{"copy-before-checkpoint", "a copier writes before its position in the feed is agreed on", "regions", "TestChangesBeforeTheFirstCheckpoint"},
	{"copy-swept", "the sweeper deletes pages in a copy", "regions", "TestChangesAfterTheScan"},
	{"copier-without-term", "a copier that was replaced continues to write", "coordinator", "TestOnlyTheCopierOfTheTermWrites"},
	{"renamed-pages-stay", "the pages of a renamed collection stay in their partition", "regions", "TestChangesAfterTheScan"},
	{"transaction-outlives-its-rule", "a transaction writes pages by the partition rule from before a switch", "regions", "TestMovesBetweenListsDuringASwitch"},
	{"one-partition-left-to-scan", "a copier leaves all changes to the scan of a namespace with one partition", "regions", "TestChangesDuringTheScanOfOnePartition"},
	{"late-write-gets-another-round", "a write gets a new ballot after the time by which it had to start", "coordinator", "TestALateWriteGetsNoFurtherRound"},
	{"copy-loads-values", "a copier's round reads the values that it replaces", "coordinator", "TestACopyReadsNoValues"},
	{"notes-taken-for-pages", "a copier asks the source for the owner of each note of a RENAME, and then waits for the feed", "regions", "TestAConversionEndsAmongFrequentRenames"},
	{"writes-outrun-the-copier", "writes are not slowed down for a copier that falls behind", "regions", "TestAConversionEndsUnderALoadThatOutrunsTheCopier"},
	{"no-watermark-between-programs", "a watch sends no watermark while large programs follow each other", "regions", "TestWatermarksFallBetweenLargeCommands"},
	{"scan-chases-its-end", "a scan copies and paces records that the feed has", "regions", "TestAConversionEndsWhileKeysAreAppended"},
	{"moment-not-read-from-log", "a promotion goes by what the orchestrators remember", "regions", "TestAPromotionStatesItsPointInTime"},
	{"standby-without-log", "a standby applies changes before it has logged them", "regions", "TestPromotionAfterAPowerCut"},
	{"standby-log-not-replayed", "a promotion leaves the redo log out", "regions", "TestPromotionAfterAPowerCut"},
	{"promotion-below-the-source", "a promoted standby issues versions below those of the old primary", "regions", "TestTokensRiseAfterAPromotion"},
	{"switch-without-catching-up", "a primary hands over before its standby has the last writes", "regions", "TestSwitchingToAStandbyAndBack"},
	{"switch-without-draining", "a worker gets a job just before a switch, and cannot note it", "regions", "TestAWorkerNotesItsJobBeforeASwitch"},
	{"standby-keeps-its-conversion", "a primary that becomes the standby continues its conversion", "regions", "TestAnOldPrimaryGivesUpItsConversion"},
	{"old-primary-stays", "the old primary takes writes after it has learned of a promotion", "regions", "TestPromotionAndTheReturnOfThePrimary"},
	// These break rules of internal/core/snapshot/DESIGN.md.
	{"snapshot-takes-greatest", "a snapshot has a record that only a minority had accepted", "core/snapshot", "TestRegisterModel"},
	{"snapshot-skips-overwritten", "the lineage of a record passes a version that may have been decided", "core/snapshot", "TestRegisterModel"},
	{"snapshot-without-hold", "replicas accept writes between their captures", "regions", "TestASnapshotIsOneInstant"},
	{"snapshot-within-large-program", "a snapshot is taken while a large program stores its rows", "regions", "TestASnapshotHasLargeCommandsWhole"},
	{"pending-forgotten", "a restart forgets the pending keys", "regions", "TestASnapshotAfterAPowerCut"},
	{"pending-not-adopted", "a new replica does not learn which keys are pending", "handoff", "TestNewcomersAdoptPendingKeys"},
	{"pending-not-backfilled", "the locks and heads from before an upgrade are not pending", "regions", "TestASnapshotHasTheTransactionsFromBeforeAnUpgrade"},
	{"standby-read-torn", "the readers of a standby ignore its view", "regions", "TestReadersOfAStandbySeeWholeTransactions"},
	{"list-without-snapshot", "the list of a watch is a scan of the present records", "regions", "TestWatchesAndMirrorsHaveWholeTransactions"},
	{"watermark-before-snapshot", "a watch shows watermarks from before its list", "regions", "TestAWatchHasNoWatermarkBeforeItsSnapshot"},
	{"mirror-tears", "the mirror of a conditional namespace changes key by key", "client", "TestMirrorOfASnapshotChangesAtWatermarks"},
	// These break rules of internal/node/clusterlink/DESIGN.md.
	{"link-renews-versions", "records get new versions where they arrive", "regions", "TestConflicts"},
	{"link-without-sites", "versions do not say in which cluster they were made", "regions", "TestConflicts"},
	{"link-echoes", "a cluster sends back what it has received", "regions", "TestMovingToAnotherCluster"},
	{"link-unsettled", "a cluster counts as settled although its replicas were not compared", "regions", "TestTombstonesWaitUntilThePeerHasSettled"},
	{"link-believes-early", "a report counts before the changes up to its time are stored", "regions", "TestAClockThatIsAhead"},
	{"link-holds-nothing", "each cluster removes tombstones by itself", "regions", "TestALongCut"},
	{"link-collects-unsent", "a tombstone is removed before the peer has it", "regions", "TestOneWay"},
	{"link-collects-unreceived", "a tombstone is removed while older writes may arrive", "regions", "TestTombstonesWaitUntilThePeerHasSettled"},
	{"link-takes-repeats", "old changes are stored again", "clusterlink", "TestRepeatsAreDropped"},
	{"link-ignores-gaps", "a link continues where a trimmed log begins", "regions", "TestALongCut"},
	{"link-copies-no-tombstones", "a copy has only values", "regions", "TestALongCut"},
	{"link-keeps-certificates", "certificates from before a link stay in force", "regions", "TestRecordsFromBeforeTheLink"},
	{"link-keeps-term", "nothing is copied when a third cluster leaves", "regions", "TestThreeClusters"},
	{"link-in-a-row", "clusters may be linked in a row", "regions", "TestThreeClusters"},
	{"link-takes-the-future", "records from the future are stored at once", "regions", "TestAClockThatIsAhead"},
	{"link-ignores-rollback", "a link continues with a cluster whose disks were restored", "regions", "TestAClusterThatIsSetBack"},
	{"link-ignores-swaps", "a link continues after its namespace was swapped", "regions", "TestASwapStopsTheLink"},
	// These break the rules for regions of internal/core/topology/DESIGN.md.
	{"regions-counted-together", "a quorum with a place counts the slots of any region", "regions", "TestQuorumsWithPlaces"},
	{"slots-leave-regions", "slots are placed without regard to regions", "regions", "TestSlotsStayInTheirRegions"},
	{"cut-region-replaced", "the nodes of a region that is cut off count as dead", "regions", "TestARegionThatIsCutOffIsNotDead"},
	{"filled-from-any-region", "a newcomer needs no sources in its own region", "regions", "TestANewcomerIsFilledFromItsRegion"},
	{"barrier-over-all-regions", "a barrier counts the slots of all regions together", "regions", "TestBarriersCountByRegion"},
	{"repair-waits-for-far-slots", "the repair of a local read waits for a majority of all slots", "regions", "TestNothingLocalWaitsForFarRegions"},
	{"fence-ignored", "a write is acknowledged below the fence of a repeat", "coordinator", "TestAWriteBetweenTheReadAndTheWriteOfARepeatStays"},
	{"write-crosses-thrice", "a write is sent to each far replica", "regions", "TestAWriteCrossesOnce"},
}

const envMutant = "KVASIR_MUTANT"

// TestMutants checks the checker: the seeds of make sim find every planted bug, and pass without it.
func TestMutants(t *testing.T) {
	minutes := number(t, envMinutes, 4)
	maxSeeds := uint64(number(t, "KVASIR_MUTANT_SEEDS", 64)) // within which a mutant must be caught
	type row struct {
		name, what, caught string
		seeds              int
	}
	type runOf struct {
		faults string
		seed   uint64
	}
	rows := make([]row, len(mutants))
	var mu sync.Mutex
	needed := map[runOf]bool{}
	began := time.Now()
	only := os.Getenv("KVASIR_MUTANTS") // names, separated by commas
	forEach(len(mutants), func(i int) {
		m := mutants[i]
		rows[i] = row{name: m.name, what: m.what}
		if only != "" && !slices.Contains(strings.Split(only, ","), m.name) {
			return
		}
		for seed := uint64(1); seed <= maxSeeds; seed++ {
			if !m.reachedBy(seed) {
				continue
			}
			o := runSeed(seed, minutes, m.faults, []string{envMutant + "=" + m.name})
			if o.late {
				t.Errorf("%s: %s", m.name, o.explain())
			} else if o.failed() {
				mu.Lock()
				needed[runOf{m.faults, seed}] = true
				mu.Unlock()
				rows[i].seeds = int(seed)
				rows[i].caught = "process ends"
				if o.Report != nil && len(o.Violations) > 0 {
					rows[i].caught = cmp.Or(string(o.Violations[0].Invariant), "control loops") // whose rules have no name
					t.Logf("%s: seed %d: %s", m.name, seed, o.Violations[0])
				} else {
					t.Logf("%s: seed %d: %s", m.name, seed, o.explain())
				}
				return
			}
		}
		t.Errorf("%s is not caught within %d seeds", m.name, maxSeeds)
	})
	seeds := slices.Collect(maps.Keys(needed))
	forEach(len(seeds), func(i int) {
		if o := runSeed(seeds[i].seed, minutes, seeds[i].faults, nil); o.failed() {
			t.Errorf("without a mutant: %s", o.explain())
		}
	})
	var b strings.Builder
	fmt.Fprintf(&b, "| mutant | what it does | invariant | seeds |\n|---|---|---|---|\n")
	for _, r := range rows {
		if r.seeds == 0 {
			continue
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %d |\n", r.name, r.what, r.caught, r.seeds)
	}
	t.Logf("%d seeds pass without mutants; in %s\n%s", len(seeds), time.Since(began).Round(time.Second), b.String())
}

// TestMutantsOfRules checks that each test in testedMutants fails with its planted bug, and passes without.
func TestMutantsOfRules(t *testing.T) {
	only, dir := os.Getenv("KVASIR_MUTANTS"), t.TempDir()
	programs := map[string]string{} // by package: linking takes longer than most of these tests
	out, err := exec.Command("go", "list", "-f", "{{.Name}} {{.Dir}}", "github.com/kvasirdb/kvasir/...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	sources, ranWithout := map[string]string{}, map[string]bool{}
	for line := range strings.Lines(string(out)) {
		name, source, _ := strings.Cut(strings.TrimSpace(line), " ")
		sources[name] = source
		sources[filepath.Base(filepath.Dir(source))+"/"+name] = source // for names that two folders have
	}
	for _, m := range testedMutants {
		if only != "" && !slices.Contains(strings.Split(only, ","), m.name) {
			continue
		}
		if programs[m.pkg] == "" {
			programs[m.pkg] = filepath.Join(dir, fmt.Sprint(len(programs), ".test"))
			build := exec.Command("go", "test", "-c", "-o", programs[m.pkg], "-tags", "pebblegozstd,mutants", "-vet=off", "-ldflags=-w", sources[m.pkg])
			if out, err := build.CombinedOutput(); err != nil {
				t.Fatalf("build the tests of %s: %v\n%s", m.pkg, err, out)
			}
		}
		t.Run(m.name, func(t *testing.T) {
			for _, planted := range []string{"", m.name} {
				if planted == "" && ranWithout[m.pkg+m.test] {
					continue
				}
				ranWithout[m.pkg+m.test] = true
				cmd := exec.Command(programs[m.pkg], "-test.timeout=10m", "-test.run", "^"+m.test+"$")
				cmd.Dir, cmd.Env = sources[m.pkg], append(os.Environ(), envMutant+"="+planted)
				out, err := cmd.CombinedOutput()
				if caught := strings.Contains(string(out), "--- FAIL: "+m.test); caught != (planted != "") || !caught && err != nil {
					t.Errorf("%s with %q: fails is %t: %v\n%s", m.test, planted, caught, err, out)
				}
			}
		})
	}
}
