package access_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// auditIn opens an audit log in a directory, which the test closes.
func auditIn(dir string, change ...func(*access.AuditSettings)) *access.AuditLog {
	s := access.DefaultAudit
	for _, c := range change {
		c(&s)
	}
	return access.OpenAuditLog(s, dir, "node1", slog.New(slog.DiscardHandler))
}

func withKeys(s *access.AuditSettings) { s.Keys = "on" }

// linesIn returns the lines of all files of the log in a directory, the oldest first. Each must be a whole one.
func linesIn(t *testing.T, dir string) (out []map[string]any) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "audit*.log"))
	if err != nil {
		t.Fatal(err)
	}
	slices.SortFunc(files, func(a, b string) int { // audit-TIME.log, then audit.log
		return strings.Compare(strings.TrimSuffix(a, ".log")+"~", strings.TrimSuffix(b, ".log")+"~")
	})
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(b) {
			var fields map[string]any
			if err := json.Unmarshal(line, &fields); err != nil || line[len(line)-1] != '\n' {
				t.Fatalf("%s has the line %q: %v", file, line, err)
			}
			out = append(out, fields)
		}
	}
	return out
}

var alice = access.Who{User: "alice", By: access.ByCertificate, Address: "10.0.0.7:51234"}

func refused(who access.Who) access.Event {
	return access.Event{
		Kind: access.Refusal, Who: who, Method: "Get", Namespace: "payroll", Right: "read",
		Err: kverror.Errorf(codes.PermissionDenied, "NOT_ALLOWED", "user %s may not read namespace payroll", who.User),
	}
}

// changed is a change that differs from all others, and has a line of its own.
func changed(i int) access.Event {
	return access.Event{Kind: access.Change, Who: alice, Method: "DropNamespace", Namespace: fmt.Sprint("shop", i), Right: "manage"}
}

func TestAuditLines(t *testing.T) {
	dir := t.TempDir()
	l := auditIn(dir)
	l.Note(refused(alice))
	l.Note(access.Event{Kind: access.Login, Who: access.Who{User: "bob", By: access.ByPassword, Address: "[::1]:7"}})
	l.Note(access.Event{Kind: access.Use, Who: alice, Method: "Put", Namespace: "shop", Right: "write", Request: &kvv1.PutRequest{Key: []byte("invoice"), Value: []byte("amount")}})
	l.Note(access.Event{
		Kind: access.Change, Who: access.Who{User: "node2", Process: true, By: access.ByCertificate, Address: "10.0.0.2:1"}, Method: "ChangeAccess", Right: "operate",
		Request: &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{
			{Of: &adminv1.AccessEdit_User{User: "carol"}, Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: "$argon2id$verysecret"}},
			{Of: &adminv1.AccessEdit_User{User: "carol"}, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "t1", Hash: []byte("verysecret")}}},
			{Of: &adminv1.AccessEdit_User{User: "carol"}, Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: "shop", Rights: []topologyv1.Right{topologyv1.Right_RIGHT_READ}}}},
		}},
	})
	l.Close()
	got := linesIn(t, dir)
	if len(got) != 4 {
		t.Fatalf("%d lines: %v", len(got), got)
	}
	for i, want := range []string{
		`{"by":"certificate","call":"Get","error":"user alice may not read namespace payroll","event":"refusal","from":"10.0.0.7:51234","namespace":"payroll","result":"NOT_ALLOWED","right":"read","server":"node1","user":"alice"}`,
		`{"by":"password","event":"login","from":"[::1]:7","result":"ok","server":"node1","user":"bob"}`,
		`{"by":"certificate","call":"Put","event":"use","from":"10.0.0.7:51234","namespace":"shop","result":"ok","right":"write","server":"node1","user":"alice"}`,
		`{"by":"certificate","call":"ChangeAccess","event":"change","from":"10.0.0.2:1","process":true,"request":{"edits":[{"user":"carol"},{"add_token":{"id":"t1"},"user":"carol"},{"grant":{"namespace":"shop","rights":["RIGHT_READ"]},"user":"carol"}]},"result":"ok","right":"operate","server":"node1","user":"node2"}`,
	} {
		if at, err := time.Parse(time.RFC3339, fmt.Sprint(got[i]["time"])); err != nil || time.Since(at) > time.Hour {
			t.Errorf("line %d has the time %v: %v", i, got[i]["time"], err)
		}
		delete(got[i], "time")
		if b, _ := json.Marshal(got[i]); string(b) != want {
			t.Errorf("line %d is\n%s, want\n%s", i, b, want)
		}
	}
}

// With keys, each request has a line. No line ever has a value.
func TestAuditKeys(t *testing.T) {
	dir := t.TempDir()
	l := auditIn(dir, withKeys)
	for _, r := range []any{
		&kvv1.PutRequest{Namespace: "shop", Key: []byte("a"), Value: []byte("secret")},
		&kvv1.PutRequest{Namespace: "shop", Key: []byte("a"), Value: []byte("secret")},
		&kvv1.GetRequest{Key: []byte{0xff, 0}, MinVersion: &kvv1.Version{Timestamp: 1}},
		&kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{{Key: []byte("b"), Value: []byte("secret")}, {Key: []byte("c"), Delete: true}}},
		&kvv1.ScanRequest{Prefix: []byte("d"), ResumeToken: []byte("secret")},
		&kvv1.ReportRequest{Query: &kvv1.ReportQuery{Start: []byte("e"), Where: []*kvv1.ReportCondition{{Field: "name", Literal: []byte("secret")}}}},
	} {
		l.Note(access.Event{Kind: access.Use, Who: alice, Request: r, Err: errors.New(`there is no key "secret"`)})
	}
	l.Close()
	var got []string
	for _, line := range linesIn(t, dir) {
		if b, _ := json.Marshal(line); bytes.Contains(b, []byte("secret")) {
			t.Errorf("the log has %s", b)
		}
		b, _ := json.Marshal(line["request"])
		got = append(got, string(b))
	}
	want := []string{`{"key":"a"}`, `{"key":"a"}`, `{"key_base64":"/wA="}`, `{"operations":[{"key":"b"},{"key":"c"}]}`, `{"prefix":"d"}`, `{"query":{"start":"e"}}`}
	if !slices.Equal(got, want) {
		t.Errorf("requests %q, want %q", got, want)
	}
}

// What people call themselves and their things can neither forge a line nor hide one from those who read the log in a
// terminal, and cannot make a line long.
func TestAuditLinesCannotBeForged(t *testing.T) {
	dir := t.TempDir()
	l := auditIn(dir)
	names := []string{
		"eve\n{\"time\":\"2026-01-01T00:00:00Z\",\"event\":\"login\",\"user\":\"alice\"}", "eve\r\x1b[2K\x1b[1A", "eve\u0085\u2028\u202e\u009b2K\x7f", "eve\xff\xfe\"}", "eve\U000e0041",
		strings.Repeat("é", 1<<20), "",
	}
	nan := math.NaN()
	for _, name := range names {
		l.Note(refused(access.Who{User: name, Address: name}))
		l.Note(access.Event{Kind: access.Change, Who: access.Who{User: name}, Method: "CreateNamespace", Namespace: name, Request: &adminv1.UpdateSettingsRequest{Values: map[string]string{name: name}}})
		l.Note(access.Event{Kind: access.Change, Method: "CreateNamespace", Request: &adminv1.CreateNamespaceRequest{Name: name, Settings: &adminv1.NamespaceSettings{RepairChance: &nan}}})
	}
	l.Close()
	if got := linesIn(t, dir); len(got) != 3*len(names) || got[0]["user"] != names[0] {
		t.Fatalf("%d lines for %d events, the first of %q", len(got), 3*len(names), got[0]["user"])
	}
	b, err := os.ReadFile(filepath.Join(dir, "audit.log"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range bytes.Lines(b) {
		if len(line) > 64<<10 {
			t.Errorf("a line of %d bytes begins with %.200q", len(line), line)
		}
		if i := bytes.IndexFunc(line[:len(line)-1], func(r rune) bool { return r != 'é' && (r < ' ' || r > '~') }); i >= 0 {
			t.Errorf("a terminal gets %q", line[i:min(len(line), i+20)])
		}
	}
}

// Lines of many callers are whole and complete, over several files. Only as many files are kept as there should be.
func TestAuditRotation(t *testing.T) {
	dir := t.TempDir()
	l := auditIn(dir, func(s *access.AuditSettings) { s.FileBytes, s.Files = 1<<20, 100 })
	reg := prometheus.NewRegistry()
	l.Register(reg)
	const callers, each = 8, 2000
	const atOnce = 250 // the log drops lines if too many wait for the disk
	for done := 0; done < each; done += atOnce {
		var wg sync.WaitGroup
		for c := range callers {
			wg.Go(func() {
				for i := range atOnce {
					l.Note(changed(c*each + done + i))
				}
			})
		}
		wg.Wait()
		await.Until(t, "the lines are written", func() bool {
			families, _ := reg.Gather() // checked below
			return families[0].GetMetric()[0].GetCounter().GetValue() == float64(callers*(done+atOnce))
		})
	}
	l.Close()
	seen := map[any]bool{}
	for _, line := range linesIn(t, dir) {
		seen[line["namespace"]] = true
	}
	if len(seen) != callers*each {
		t.Errorf("%d of %d changes are in the log", len(seen), callers*each)
	}
	families, err := reg.Gather()
	if err != nil || len(families) != 2 {
		t.Fatalf("metrics %v, %v", families, err)
	}
	if name, n := families[0].GetName(), families[0].GetMetric()[0].GetCounter().GetValue(); name != "kvasir_audit_lines_total" || n != callers*each {
		t.Errorf("%s is %v, want kvasir_audit_lines_total of %d", name, n, callers*each)
	}
	sizes := func() (out []int64) {
		files, err := filepath.Glob(filepath.Join(dir, "audit*.log"))
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range files {
			info, err := os.Stat(f)
			if errors.Is(err, fs.ErrNotExist) {
				continue // deleted in between
			}
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, info.Size())
		}
		return out
	}
	before := sizes()
	if len(before) < 3 || slices.Max(before) > 1<<20 {
		t.Fatalf("files of %v bytes", before)
	}
	l = auditIn(dir, func(s *access.AuditSettings) { s.FileBytes, s.Files = 1<<20, 2 })
	l.Note(changed(0))
	l.Close()
	for deadline := time.Now().Add(time.Minute); len(sizes()) > 2; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still %d files", len(sizes()))
		}
	}
}

// A log whose directory cannot be written holds nobody up, takes little memory, says what is wrong, and continues when it
// can. It has a line about those that are missing.
func TestAuditWithoutDisk(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(dir, nil, 0o600); err != nil { // also root cannot write below a file
		t.Fatal(err)
	}
	var said lockedBuffer
	s := access.DefaultAudit
	s.File = filepath.Join(dir, "audit.log")
	l := access.OpenAuditLog(s, "", "node1", slog.New(slog.NewTextHandler(&said, nil)))
	const events = 40_000
	for i := range events {
		l.Note(changed(i))
	}
	for deadline := time.Now().Add(time.Minute); !strings.Contains(said.String(), "cannot write the audit log"); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the process logs only %q", said.String())
		}
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(time.Minute); !strings.Contains(said.String(), "written again"); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the process logs only %q", said.String())
		}
	}
	l.Close()
	got, lost := linesIn(t, dir), 0
	for _, line := range got {
		if line["event"] == "lost" {
			lost += int(line["count"].(float64))
		}
	}
	if lost == 0 || len(got)-1+lost != events {
		t.Errorf("%d lines, and %d that are lost, of %d events", len(got), lost, events)
	}
}

type lockedBuffer struct {
	mu sync.Mutex
	bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Buffer.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Buffer.String()
}

// A line that was not written whole is cut off, and a file of something else is left as it is.
func TestAuditContinuesAFile(t *testing.T) {
	for _, tc := range []struct {
		name, before string
		lines        int // -1: it stays as it is
	}{
		{"whole lines", "{\"time\":\"1\"}\n", 2},
		{"half a line", "{\"time\":\"1\"}\n{\"time\":\"2\",\"ev", 2},
		{"the beginning of a line", "{\"ti", 1},
		{"another file", "port: 7400", -1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "audit.log")
			if err := os.WriteFile(path, []byte(tc.before), 0o600); err != nil {
				t.Fatal(err)
			}
			l := auditIn(dir)
			l.Note(changed(0))
			l.Close()
			if tc.lines >= 0 {
				if got := linesIn(t, dir); len(got) != tc.lines {
					t.Errorf("%d lines, want %d: %v", len(got), tc.lines, got)
				}
				return
			}
			if b, err := os.ReadFile(path); err != nil || string(b) != tc.before {
				t.Errorf("the file has %q now, %v", b, err)
			}
		})
	}
}

// A thousand equal refusals a second take two lines in a minute, and invented names of users hardly more.
func TestAuditCountsEqualEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tally := access.NewTally()
		equal, invented := 0, 0
		for i := range 60_000 {
			if tally.First(refused(access.Who{User: "eve", Address: fmt.Sprintf("10.0.0.9:%d", i)})) {
				equal++
			}
			if tally.First(refused(access.Who{User: fmt.Sprint("eve", i), Address: "10.0.0.9:1"})) {
				invented++
			}
			time.Sleep(time.Millisecond)
		}
		if !tally.First(access.Event{Kind: access.Login, Who: alice}) {
			t.Error("no line for a login in between")
		}
		lines, events := tally.Counts()
		if equal != 1 || invented > 300 || lines > 300 || events+equal+invented != 120_000 {
			t.Errorf("%d lines for equal events, %d for invented users, and %d that stand for %d events", equal, invented, lines, events)
		}
		tally.Counts()
		if !tally.First(refused(alice)) {
			t.Error("no line for an event after a pause")
		}
	})
}
