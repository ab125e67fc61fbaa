package storage

import "syscall"

const (
	// maxOpenTables bounds how many tables are kept open, each of which takes some memory.
	maxOpenTables = 1 << 16
	// fewOpenFiles is the limit on open files below which a store logs a warning, and
	// betterOpenFiles what it advises.
	fewOpenFiles    = 1 << 14
	betterOpenFiles = 1 << 17
	// tableBytes is about how large the tables of a large store are.
	tableBytes = 32 << 20
)

// openFileLimit returns how many files the process may have open. Go's runtime has raised the
// soft limit to the hard one when the process started.
func openFileLimit() uint64 {
	var l syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) != nil {
		return 1024
	}
	return uint64(l.Cur)
}

// openTables returns how many tables to keep open: a quarter of the limit on open files. Most of the rest is
// for connections (package port). A read of a table that is not open has to read its footer and index first.
func openTables(limit uint64) int { return int(min(limit/4, maxOpenTables)) }

// checkOpenFiles warns of a limit that is too low for large stores.
func (e *engine) checkOpenFiles(limit uint64) {
	if limit < fewOpenFiles {
		e.cfg.Logger.Warn("the limit on open files is low: reads become several times slower once this node stores more than slow_above_gib; "+
			"raise the hard limit (systemd: LimitNOFILE=, Docker: --ulimit nofile=, shell: ulimit -Hn)",
			"limit", limit, "slow_above_gib", openTables(limit)*tableBytes>>30, "advised", betterOpenFiles)
	}
}
