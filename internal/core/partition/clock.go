package partition

// NowMillis returns the time by which members of values have expired in this round. A replica's clock may be ahead of the ballot, because
// an earlier round has run by that time. Check has made sure that no row expires in between.
func (r *Round) NowMillis() int64 { return max(r.ballot.Time, r.Found.Clock).Millis() }
