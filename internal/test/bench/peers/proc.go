package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// clockTick is the unit of CPU time in /proc, which is always a hundredth of a second.
const clockTick = 10 * time.Millisecond

// readProc parses a file of a server in /proc.
func readProc[T any](s server, file string, parse func(string) (T, error)) (out T, err error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", s.pid, file))
	if err == nil {
		out, err = parse(string(b))
	}
	if err != nil {
		err = fmt.Errorf("cannot measure %s: %w", s.name, err)
	}
	return out, err
}

// cpuTime returns the CPU time that the servers have used, in user and kernel mode.
func cpuTime(servers []server) (time.Duration, error) {
	var total time.Duration
	for _, s := range servers {
		d, err := readProc(s, "stat", parseStat)
		if err != nil {
			return 0, err
		}
		total += d
	}
	return total, nil
}

// parseStat returns utime and stime of /proc/PID/stat, its fields 14 and 15.
func parseStat(text string) (time.Duration, error) {
	// The name, field 2, may contain spaces and parentheses.
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	const utime = 14 - 3
	if len(fields) < utime+2 {
		return 0, fmt.Errorf("unexpected content %q", text)
	}
	var ticks int64
	for _, field := range fields[utime : utime+2] {
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("unexpected content %q", text)
		}
		ticks += n
	}
	return time.Duration(ticks) * clockTick, nil
}

// parseWritten returns write_bytes of /proc/PID/io: what the process has caused to be written to disks.
func parseWritten(text string) (n int64, err error) {
	_, rest, _ := strings.Cut(text, "\nwrite_bytes:")
	_, err = fmt.Sscan(rest, &n)
	return n, err
}

// memory is the resident memory of the processes of a system, in bytes.
type memory struct {
	Total int64 `json:"total"`
	// Replica is the mean of those that store data.
	Replica int64 `json:"replica"`
	// Each is the memory of each process, by name.
	Each map[string]int64 `json:"each"`
}

func memoryOf(servers []server) (memory, error) {
	m := memory{Each: map[string]int64{}}
	var held, holders int64
	for _, s := range servers {
		n, err := readProc(s, "status", parseResident)
		if err != nil {
			return m, err
		}
		m.Total += n
		m.Each[s.name] = n
		if s.replica {
			held += n
			holders++
		}
	}
	m.Replica = held / max(holders, 1)
	return m, nil
}

// parseResident returns VmRSS of /proc/PID/status.
func parseResident(text string) (int64, error) {
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			n, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 64)
			return n << 10, err
		}
	}
	return 0, fmt.Errorf("no VmRSS: the process has ended")
}

// activity is how busy a machine is.
type activity struct {
	// Busy is the share of all cores that is in use, 0 to 1.
	Busy    float64 `json:"cpu_busy"`
	Flushes float64 `json:"flushes_per_second"`
}

// String describes the activity.
func (a activity) String() string {
	return fmt.Sprintf("%.0f%% of its cores in use and %s flushes/s", 100*a.Busy, number(a.Flushes))
}

// watch measures for some time how busy the machine is.
func watch(ctx context.Context, d disk, wait time.Duration) (activity, error) {
	var idle, total, flushes [2]int64
	for i := range 2 {
		if i > 0 {
			if err := rest(ctx, wait); err != nil {
				return activity{}, err
			}
		}
		b, err := os.ReadFile("/proc/stat")
		if err != nil {
			return activity{}, err
		}
		if idle[i], total[i], err = parseCPU(string(b)); err != nil {
			return activity{}, err
		}
		if flushes[i], err = d.flushes(); err != nil {
			return activity{}, err
		}
	}
	return activity{
		Busy:    1 - float64(idle[1]-idle[0])/float64(max(total[1]-total[0], 1)),
		Flushes: float64(flushes[1]-flushes[0]) / wait.Seconds(),
	}, nil
}

// parseCPU returns from /proc/stat the ticks in which cores were idle, and all ticks.
func parseCPU(text string) (idle, total int64, err error) {
	line, _, _ := strings.Cut(text, "\n")
	fields := strings.Fields(line)
	const most = 9 // user, nice, system, idle, iowait, irq, softirq, steal; user includes guests
	if len(fields) < most || fields[0] != "cpu" {
		return 0, 0, fmt.Errorf("/proc/stat: unexpected content %q", line)
	}
	for i, field := range fields[1:most] {
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0, 0, fmt.Errorf("/proc/stat: unexpected content %q", line)
		}
		total += n
		if i == 3 || i == 4 {
			idle += n
		}
	}
	return idle, total, nil
}

// disk is the block device with the data.
type disk struct{ name string }

// diskOf finds the device of a directory. It returns an error for a directory in memory, where syncing a write
// costs nothing.
func diskOf(dir string) (disk, error) {
	var st syscall.Stat_t
	if err := syscall.Stat(dir, &st); err != nil {
		return disk{}, fmt.Errorf("%s: %w", dir, err)
	}
	major, minor := (st.Dev>>8)&0xfff, st.Dev&0xff|(st.Dev>>12)&0xfff00
	link := fmt.Sprintf("/sys/dev/block/%d:%d", major, minor)
	path, err := filepath.EvalSymlinks(link)
	if err != nil {
		return disk{}, fmt.Errorf("%s is not on a disk (device %d:%d): choose a directory on a disk with DIR=", dir, major, minor)
	}
	// The kernel only counts flushes of whole disks.
	if _, err := os.Stat(filepath.Join(path, "partition")); err == nil {
		path = filepath.Dir(path)
	}
	return disk{filepath.Base(path)}, nil
}

// flushes returns the number of flushes since the machine started.
func (d disk) flushes() (int64, error) {
	b, err := os.ReadFile("/proc/diskstats")
	if err != nil {
		return 0, err
	}
	return parseFlushes(string(b), d.name)
}

// parseFlushes reads /proc/diskstats, which has the number of flushes in field 19 since Linux 5.5.
func parseFlushes(text, name string) (int64, error) {
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) > 2 && fields[2] == name {
			if len(fields) < 19 {
				return 0, fmt.Errorf("/proc/diskstats has no flush requests: want Linux 5.5 or later")
			}
			return strconv.ParseInt(fields[18], 10, 64)
		}
	}
	return 0, fmt.Errorf("/proc/diskstats has no %s", name)
}

// diskWork is what a disk has done for all programs.
type diskWork struct{ reads, readBytes, writtenBytes float64 }

func (d disk) work() (w diskWork, err error) {
	b, err := os.ReadFile(filepath.Join("/sys/block", d.name, "stat"))
	if err != nil {
		return w, err
	}
	const sectorBytes = 512
	var other float64
	_, err = fmt.Sscan(string(b), &w.reads, &other, &w.readBytes, &other, &other, &other, &w.writtenBytes)
	return diskWork{w.reads, w.readBytes * sectorBytes, w.writtenBytes * sectorBytes}, err
}

// during returns what the disk does while a function runs.
func (d disk) during(run func() error) (diskWork, error) {
	before, err := d.work()
	if err == nil {
		err = run()
	}
	if err != nil {
		return diskWork{}, err
	}
	after, err := d.work()
	return diskWork{after.reads - before.reads, after.readBytes - before.readBytes, after.writtenBytes - before.writtenBytes}, err
}

// contextSwitches returns how often the threads of servers were given a processor. It leaves out threads that have ended.
func contextSwitches(servers []server) (n int64) {
	for _, s := range servers {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", s.pid))
		for _, file := range files {
			var ran, waited, turns int64
			text, _ := os.ReadFile(file)
			_, _ = fmt.Sscan(string(text), &ran, &waited, &turns)
			n += turns
		}
	}
	return n
}
