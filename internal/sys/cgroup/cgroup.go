// Package cgroup returns how much CPU and memory this process may use: what its control
// groups (cgroups) allow, and never more than the machine has. It changes nothing.
package cgroup

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Limits are what a process may use.
type Limits struct {
	// Cores is how many seconds of CPU time the process may use in a second. Always above 0.
	Cores float64
	// MemoryBytes is how much the process may use before the kernel slows it down or kills
	// it. 0 if that is unknown.
	MemoryBytes uint64
}

// Read returns the present limits. They may change while a process runs, and so
// may its group, so nothing is cached.
func Read() Limits { return read("/", cores()) }

// read returns the limits of the process that the file system below root describes, on a
// machine with a number of cores.
func read(root string, cores int) Limits {
	l := Limits{Cores: float64(cores), MemoryBytes: machineMemory(root, "MemTotal:")}
	groups, mounts := readFile(root, "/proc/self/cgroup"), readFile(root, "/proc/self/mountinfo")
	h := findHierarchy(groups, mounts, "cpu")
	for _, dir := range h.directories() {
		if q := h.quota(root, dir); q > 0 {
			l.Cores = min(l.Cores, q)
		}
	}
	h = findHierarchy(groups, mounts, "memory")
	for _, dir := range h.directories() {
		for _, limit := range h.memory(root, dir) {
			if l.MemoryBytes == 0 || limit < l.MemoryBytes {
				l.MemoryBytes = limit
			}
		}
	}
	return l
}

// hierarchy is where the groups that limit a process are in the file system. The zero value
// has none.
type hierarchy struct {
	v2 bool
	// mount is the directory of the outermost group that the process sees, group the path
	// from there to its own.
	mount, group string
}

// findHierarchy returns the hierarchy in which a controller limits the process: one of version 1 if it is
// there, otherwise that of version 2. Go's runtime looks in the same order.
func findHierarchy(groups, mounts, controller string) hierarchy {
	v2, group := false, ""
	for line := range strings.Lines(groups) { // "4:cpu,cpuacct:/user.slice", "0::/user.slice"
		f := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		switch {
		case len(f) < 3 || !strings.HasPrefix(f[2], "/"):
		case listed(f[1], controller):
			return findMount(mounts, controller, false, f[2])
		case f[0] == "0":
			v2, group = true, f[2]
		}
	}
	if !v2 {
		return hierarchy{}
	}
	return findMount(mounts, controller, true, group)
}

// findMount returns the hierarchy of the first mount through which a group can be reached. In a container
// the mount may begin at the container's group, while the path of the process's group begins elsewhere.
func findMount(mounts, controller string, v2 bool, group string) hierarchy {
	for line := range strings.Lines(mounts) {
		// 36 35 98:0 /root /mount/point rw,noatime master:1 - cgroup source rw,cpu,cpuacct
		before, after, ok := strings.Cut(line, " - ")
		place, fs := strings.Fields(before), strings.Fields(after)
		if !ok || len(place) < 5 || len(fs) < 3 {
			continue
		}
		if v2 && fs[0] != "cgroup2" || !v2 && (fs[0] != "cgroup" || !listed(fs[2], controller)) {
			continue
		}
		root := unescape(place[3])
		rest, ok := strings.CutPrefix(group, strings.TrimSuffix(root, "/"))
		// A group outside the root of the process's namespace is "/../other". A mount that begins
		// at that root does not reach it.
		if !ok || rest != "" && rest[0] != '/' || rest == "/.." || strings.HasPrefix(rest, "/../") {
			continue
		}
		return hierarchy{v2, unescape(place[4]), rest}
	}
	return hierarchy{}
}

// directories returns the directories of the process's group and its ancestors.
// The limits of each apply to all groups below it.
func (h hierarchy) directories() []string {
	if h.mount == "" {
		return nil
	}
	dir := filepath.Join(h.mount, h.group)
	out := []string{dir}
	for dir != filepath.Clean(h.mount) {
		dir = filepath.Dir(dir)
		out = append(out, dir)
	}
	return out
}

// quota returns the cores that one group allows, 0 when it sets no limit.
func (h hierarchy) quota(root, dir string) float64 {
	var f []string
	if h.v2 {
		f = strings.Fields(readFile(root, dir, "cpu.max")) // "max 100000", "150000 100000"
	} else {
		f = strings.Fields(readFile(root, dir, "cpu.cfs_quota_us") + " " + readFile(root, dir, "cpu.cfs_period_us"))
	}
	if len(f) != 2 {
		return 0
	}
	quota, err1 := strconv.ParseInt(f[0], 10, 64) // "max" and -1 mean no limit
	period, err2 := strconv.ParseInt(f[1], 10, 64)
	if err1 != nil || err2 != nil || quota <= 0 || period <= 0 {
		return 0
	}
	return float64(quota) / float64(period)
}

// unlimited is more than any machine has. Version 1 has a greater number for no limit, which depends on
// the size of a page.
const unlimited = 1 << 62

// memory returns the limits in bytes that one group sets.
func (h hierarchy) memory(root, dir string) []uint64 {
	var texts []string
	if h.v2 {
		// Above memory.high a process is not killed, but slowed down until it does almost
		// nothing.
		texts = []string{readFile(root, dir, "memory.max"), readFile(root, dir, "memory.high")}
	} else {
		texts = []string{readFile(root, dir, "memory.limit_in_bytes")}
		// This limit includes those of ancestors that a container does not see.
		for line := range strings.Lines(readFile(root, dir, "memory.stat")) {
			if text, ok := strings.CutPrefix(line, "hierarchical_memory_limit "); ok {
				texts = append(texts, text)
			}
		}
	}
	var out []uint64
	for _, text := range texts {
		if n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64); err == nil && n < unlimited {
			out = append(out, n)
		}
	}
	return out
}

// MachineMemory returns how many bytes of memory the machine has, and how many of them programs could still get. Both are 0 if that is
// unknown.
func MachineMemory() (total, available uint64) {
	return machineMemory("/", "MemTotal:"), machineMemory("/", "MemAvailable:")
}

// machineMemory returns a figure of the machine's memory in bytes, 0 if it is unknown.
func machineMemory(root, name string) uint64 {
	for line := range strings.Lines(readFile(root, "/proc/meminfo")) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == name && f[2] == "kB" {
			kib, err := strconv.ParseUint(f[1], 10, 53)
			if err != nil {
				return 0
			}
			return kib << 10
		}
	}
	return 0
}

// listed reports whether a comma-separated list contains a word.
func listed(list, word string) bool { return slices.Contains(strings.Split(list, ","), word) }

// unescape replaces the octal escapes that /proc/self/mountinfo has for spaces, line ends and backslashes,
// such as \040 for a space.
func unescape(path string) string {
	var out strings.Builder
	for i := 0; i < len(path); i++ {
		if path[i] == '\\' && i+3 < len(path) {
			if c, err := strconv.ParseUint(path[i+1:i+4], 8, 8); err == nil {
				out.WriteByte(byte(c))
				i += 3
				continue
			}
		}
		out.WriteByte(path[i])
	}
	return out.String()
}

// readFile returns the content of a file below root, "" if it cannot be read: groups
// have files only for the controllers that are enabled, and other systems have none.
func readFile(root string, path ...string) string {
	b, err := os.ReadFile(filepath.Join(root, filepath.Join(path...)))
	if err != nil {
		return ""
	}
	return string(b)
}
