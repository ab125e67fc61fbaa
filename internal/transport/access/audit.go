package access

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// AuditSettings are the settings of a process for its audit log.
type AuditSettings struct {
	// File is the path of the log. If it is relative, it begins in the data directory. If it is empty, there is no log.
	File string `yaml:"file" empty:"none" help:"audit log: who changed the cluster, logged in or was refused; in data_dir unless the path is absolute; empty: none"`
	// FileBytes is the size of a file, rounded up to whole MiB, and Files the number of files.
	FileBytes int64 `yaml:"file_bytes" help:"size at which the audit log continues in a new file"`
	Files     int   `yaml:"files" help:"how many files of the audit log are kept, including the current one"`
	// Keys is on or off.
	Keys string `yaml:"keys" onoff:"true" help:"on: for namespaces whose reads or writes are audited, the log has a line for each request, with its keys; off: it counts equal requests"`
}

// DefaultAudit is the default.
var DefaultAudit = AuditSettings{File: "audit.log", FileBytes: 64 << 20, Files: 4, Keys: "off"}

// Validate returns an error that names every setting with an impossible value.
func (s AuditSettings) Validate() error {
	var errs []error
	if s.FileBytes < 1<<20 || s.FileBytes > 1<<40 {
		errs = append(errs, fmt.Errorf("audit.file_bytes: %d: want 1048576 to 1099511627776", s.FileBytes))
	}
	if s.Files < 2 || s.Files > 10_000 {
		errs = append(errs, fmt.Errorf("audit.files: %d: want 2 to 10000", s.Files))
	}
	if s.Keys != "on" && s.Keys != "off" {
		errs = append(errs, fmt.Errorf("audit.keys: %q: want on or off", s.Keys))
	}
	return errors.Join(errs...)
}

// AuditLog is an Auditor that writes events to a file, a line of JSON for each. It never holds up a call: a goroutine of
// its own writes the lines, and if too many wait for the disk, further ones are lost and counted. Events that differ only in
// their time are counted, too, so that a client that is refused a thousand times a second fills no disk. Methods of a nil
// AuditLog do nothing.
type AuditLog struct {
	server string
	keys   bool
	file   *auditFile
	tally  *tally
	ended  chan struct{}
}

// OpenAuditLog starts the audit log of a server with a name and a data directory. The result is nil if there is to be none.
func OpenAuditLog(s AuditSettings, dataDir, server string, logger *slog.Logger) *AuditLog {
	if s.File == "" {
		return nil
	}
	path := s.File
	if !filepath.IsAbs(path) {
		path = filepath.Join(dataDir, path)
	}
	l := &AuditLog{server: server, keys: s.Keys == "on", file: newAuditFile(path, s, logger), tally: newTally(), ended: make(chan struct{})}
	// The data directory is created later, by the store.
	go l.run(filepath.IsAbs(s.File))
	return l
}

// Register registers the metrics of the log.
func (l *AuditLog) Register(reg prometheus.Registerer) {
	if l == nil {
		return
	}
	for name, metric := range map[string]struct {
		help  string
		value func() uint64
	}{
		"lines_total":      {"Lines written to the audit log.", l.file.written.Load},
		"lost_lines_total": {"Lines that the audit log lacks because they could not be written in time.", l.file.lost.Load},
	} {
		reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "audit", Name: name, Help: metric.help,
		}, func() float64 { return float64(metric.value()) }))
	}
}

// Note implements Auditor.
func (l *AuditLog) Note(e Event) {
	if l == nil {
		return
	}
	now := time.Now()
	single := e.Kind == Change || e.Kind == Use && l.keys
	if !single && !l.tally.first(seriesOf(e), now) {
		return
	}
	line := l.lineOf(e, now)
	if single {
		line.Request, line.Cut = describe(e.Request, e.Kind == Use)
	}
	l.file.add(line.encode())
}

// run writes lines until the log is closed. With early, it opens the file before there are any, so that people learn at
// once if that fails.
func (l *AuditLog) run(early bool) {
	defer close(l.ended)
	if early {
		_, err := l.file.writeSome(nil)
		l.file.report(err)
	}
	var counted <-chan time.Time // when the counts of the tally are due
	for open := true; open; {
		select {
		case <-l.file.wake:
		case <-counted:
			l.writeCounts()
			counted = nil
		case <-l.file.closing:
			l.writeCounts()
			open = false
		}
		if counted == nil && !l.tally.empty() {
			counted = time.After(countInterval)
		}
		l.file.write(l.lostLine)
	}
	l.file.close()
}

func (l *AuditLog) writeCounts() {
	for _, c := range l.tally.counts() {
		l.file.add(l.countLine(c, time.Now()).encode())
	}
}

// closeTimeout is how long Close waits for a disk that hangs.
const closeTimeout = 2 * time.Second

// Close writes the lines that wait, and ends the log. It is called once.
func (l *AuditLog) Close() {
	if l == nil {
		return
	}
	close(l.file.closing)
	select {
	case <-l.ended:
	case <-time.After(closeTimeout):
		l.file.logger.Warn("the last lines of the audit log are not on disk", "file", l.file.path)
	}
}
