package twophase

import (
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Recover ends the lock that a transaction has on the partition with a head. That is safe at any time, and at any number of nodes (rule 6).
func Recover(steps Steps, head []byte, h *partition.Holder) error {
	if len(h.Primary) == 0 {
		return endAtPrimary(steps, h.ID, head)
	}
	if !mutant.On("secondary-unlocked-alone") {
		if err := endAtPrimary(steps, h.ID, h.Primary); err != nil {
			return err
		}
	}
	return steps(partition.AbortStep(head, h.ID))[0].Err
}

// endAtPrimary aborts a transaction, or completes it if it has committed.
func endAtPrimary(steps Steps, id uint64, primary []byte) error {
	r := steps(partition.AbortStep(primary, id))[0]
	if r.Err != nil || r.Verdict != caspaxos.Applied {
		return r.Err
	}
	return complete(steps, id, primary, partition.DecodeParts(r.Reply))
}

// complete gives the secondaries of a committed transaction their parts, and then unlocks the primary (rules 4 and 5). Some other steps
// travel with the parts.
func complete(steps Steps, id uint64, primary []byte, secondaries []partition.Part, others ...caspaxos.Change) error {
	var commits []caspaxos.Change
	for _, p := range secondaries {
		commits = append(commits, partition.CommitStep(id, latestOf(p), p))
	}
	results := steps(append(commits, others...)...)
	if err := firstFailure(results[:len(commits)]); err != nil || len(commits) == 0 {
		return err
	}
	return steps(partition.FinishStep(primary, id))[0].Err
}

func latestOf(p partition.Part) record.Version { return p.Effects[len(p.Effects)-1].Version }
