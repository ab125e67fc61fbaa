package main

import _ "embed"

//go:embed runtime.go.txt
var runtimeHooks string

//go:embed maps.go.txt
var mapHooks string

// An edit must match so many times in its files, so that another release of Go fails here and not in a run.
type edit struct {
	files, pattern, replacement string
	matches                     int
}

// atEntry puts a statement at the start of a function. No edit adds a line, so stack traces stay right.
func atEntry(file, function, statement string) edit {
	return edit{file, `(?m)^func (\(.*\) )?` + function + `\(.*\{$`, "$0 " + statement + ";", 1}
}

var edits = []edit{
	{"runtime/proc.go", `\tgoenvs\(\)`, "$0; replayInit()", 1},
	atEntry("runtime/synctest.go", "synctestRun", "replayBegin(); defer replayEnd()"),

	// All random numbers come from the seed: those of selects, timers, maps and math/rand.
	atEntry("runtime/rand.go", "rand", "if s := replayStream(); s != nil { return s.next() }"),
	{"runtime/select.go", `cheaprandn\(`, "randn(", 1},
	{"runtime/time.go", `cheaprand\(\)`, "rand32()", 1},
	{"runtime/alg.go", `bootstrapRand\(\)`, "replay.hashKeys.next()", 2},

	// The bubble has a run queue of its own. Real time causes neither preemption nor the starvation mode of a mutex.
	atEntry("runtime/proc.go", "runqput", "if replayPut(gp) { return }"),
	atEntry("runtime/proc.go", "globrunqput", "if replayPut(gp) { return }"),
	{"runtime/proc.go", `(?m)^\t// local runq$`, "\tif gp := replayGet(pp); gp != nil { return gp, false, false }", 1},
	atEntry("runtime/proc.go", "retake", "if replay.active { return 0 }"),
	atEntry("runtime/sema.go", "internal_sync_nanotime", "if replay.active { return 1 }"),

	// Garbage is collected only while the bubble is idle, and pools keep their contents.
	atEntry("runtime/mgc.go", "test", "if replay.active && t.kind != gcTriggerCycle { return false }"),
	{"runtime/mgc.go", `poolcleanup != nil`, "$0 && !replay.active", 1},
	{"runtime/synctest.go", `gopark\(synctestidle_c.*`, "$0; replayCollect()", 1},

	// Thousands of goroutines in random order miss the TLB all the time, so the heap gets huge pages and keeps them.
	{"runtime/mem.go", `sysMapOS\(v, n.*`, "$0; sysHugePage(v, n)", 1},
	atEntry("runtime/mgcscavenge.go", "scavenge", "if replay.active { return 0 }"),

	// A select visits its channels by address, and that order reaches the heap of timers.
	{"runtime/chan.go", `(?m)^\tlock mutex$`, "$0; serial uintptr", 1},
	{"runtime/chan.go", `c\.dataqsiz = .*`, "$0; c.serial = replay.channels.Add(1)", 1},
	atEntry("runtime/select.go", "sortkey", "if replay.seed != 0 { return c.serial }"),

	// The value of a lock names its holder.
	{"os/exec.go", `func Getpid\(\) int \{`, `$0 if Getenv("KVASIR_REPLAY") != "" { return 1 << 30 };`, 1},
	atEntry("os/sys.go", "Hostname", `if Getenv("KVASIR_REPLAY") != "" { return "simulation", nil }`),

	// The order of a map does not depend on the addresses in its keys.
	{"internal/runtime/maps/*.go", `((?:it\.)?typ)\.Hasher\(`, "replayHash($1, ", 25},
	{"internal/runtime/maps/table.go", `(maxTableCapacity =) \d+`, "$1 8192", 1},
	atEntry("internal/runtime/maps/table.go", "split", `if t.localDepth > 12 { fatal("replay: too many keys with addresses") }`),
}
