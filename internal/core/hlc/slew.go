package hlc

// Slew says how the time of a cluster returns to wall clocks that were set back. All times are in milliseconds since
// 1970. The zero Slew is for clocks that were not: the time is what they show.
//
// If the time were set back with the clocks, new versions would be below stored ones, and values would live
// longer. So it continues where it was, and passes a twentieth more slowly until the clocks have caught up:
// an hour takes 20 hours.
type Slew struct {
	// Since is what the clocks showed when the cluster agreed on the slew, Until what they show when they have caught up.
	Since, Until int64
}

const (
	// slewing is how much time it takes to lose a millisecond.
	slewing = 20
	// slewKnown is how long after Since all processes have heard of the slew, slewSkew how far a client's clock may be
	// ahead of those of the nodes.
	slewKnown = 60_000
	slewSkew  = 5_000
)

// SlewFrom returns the slew by which the time is ahead by so much when the clocks show wall.
func SlewFrom(wallMillis, aheadMillis int64) Slew {
	return Slew{Since: wallMillis, Until: wallMillis + slewing*aheadMillis}
}

// Ahead returns how far the time is ahead when the clocks show wall.
func (s Slew) Ahead(wallMillis int64) int64 { return max(0, s.Until-wallMillis) / slewing }

// Time returns the time when the clocks show wall. It never decreases while they do not.
func (s Slew) Time(wallMillis int64) int64 { return wallMillis + s.Ahead(wallMillis) }

// Wall returns what the clocks show at a time. It is an inverse of Time: Time(Wall(t)) is t.
func (s Slew) Wall(timeMillis int64) int64 {
	return timeMillis - max(0, s.Until-timeMillis)/(slewing-1)
}

// Before returns a time that was over when the clock of a client showed wall. It is as late as that is certain.
func (s Slew) Before(wallMillis int64) int64 {
	if wallMillis < s.Since+slewKnown {
		return wallMillis
	}
	return max(wallMillis, s.Time(wallMillis)-slewSkew)
}
