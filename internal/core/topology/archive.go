package topology

import (
	"slices"
	"strings"
	"time"
)

// ArchiveFeed is how long a feed keeps changes if it is turned on for a continuous schedule. The archive may stop for that long without a gap.
const ArchiveFeed = 24 * time.Hour

// Archives reports whether the schedule is to archive the changes of the namespace with a name. That takes a feed with values. A namespace
// whose restore is not complete is left out.
func (s BackupSchedule) Archives(name string) bool {
	if s.Target == "" || s.Continuous != On {
		return false
	}
	return !slices.Contains(strings.Split(s.Except, ","), name) && !strings.HasPrefix(name, "restoring-")
}
