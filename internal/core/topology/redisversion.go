package topology

import (
	"cmp"
	"strconv"
	"strings"
)

// Client libraries choose commands by the version of the server, so a cluster names the latest one whose data commands it all has.
const (
	// redisVersionOfCommands is below 8.0, although most later commands exist, because Redis 8 includes vector sets, JSON and search.
	redisVersionOfCommands = "7.4.0"
	// redisVersionInUpgrade is for a cluster that still refuses what its older nodes cannot store, such as expiring fields.
	redisVersionInUpgrade = "7.0.15"
	// valkeyVersionOfCommands can be the latest, because Valkey includes no further types.
	valkeyVersionOfCommands = "9.1.0"
)

// RedisVersion returns the version of Redis that the nodes report.
func (t *Topology) RedisVersion() string {
	if t.Version < VersionRedis8 {
		return redisVersionInUpgrade
	}
	return cmp.Or(t.Settings.RedisVersion, redisVersionOfCommands)
}

// ValkeyVersion returns the version of Valkey that the nodes report to scripts, or "" if there is none.
func (t *Topology) ValkeyVersion() string {
	if t.Version < VersionRedis8 {
		return ""
	}
	return valkeyVersionOfCommands
}

// redisVersion is the form of the setting. Libraries fail on anything but three numbers, and scripts get each number as a byte.
var redisVersion = formOf(writeWords, readWords, func(version string) bool {
	parts := strings.Split(version, ".")
	for _, part := range parts {
		if n, err := strconv.ParseUint(part, 10, 8); err != nil || strconv.FormatUint(n, 10) != part {
			return version == ""
		}
	}
	return len(parts) == 3
}, "three numbers up to 255, such as 8.4.0, or -")
