package coordinator

import (
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Now returns the time of the cluster by which the members of compound values have expired, in milliseconds since 1970. It stands still
// while the program runs, and no row that the program finds has expired by then.
//
// A member that has expired must not come back. So this node advances its clock to that time, and its later ballots follow. A round of
// another node hears the time from this replica, or from the one that has named it.
func (tx *Tx) Now() (int64, error) {
	clock := tx.c.cfg.Clock
	now := clock.Now()
	switch rows := tx.rows.(type) {
	case partitionTx:
		now = rows.rows.round.NowMillis()
	case largeTx:
		now = rows.NowMillis()
	case *localTx:
		rows.End(caspaxos.Declined)
		return 0, errProgramEnded
	}
	if clock.Passed(hlc.At(now)) {
		return now, nil
	}
	if err := clock.CheckAhead(hlc.At(now)); err != nil {
		return 0, err
	}
	return now, clock.ObserveTimestamp(hlc.At(now))
}

// Slew returns how the time of the cluster differs from the clocks of clients.
func (tx *Tx) Slew() hlc.Slew { return tx.topology.Settings.TimeAhead }
