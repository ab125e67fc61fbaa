package witness

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func at(boot uint64, id string, millis int64, mark uint64) Position {
	return Position{boot, id, hlc.At(millis), mark}
}

func TestBehind(t *testing.T) {
	noted := at(3, "c", 5000, 70)
	for name, test := range map[string]struct {
		found Position
		want  string // part of the reason, "" for none
	}{
		"as it was noted":                          {noted, ""},
		"further than it was noted":                {at(3, "c", 6000, 71), ""},
		"after a later start":                      {at(5, "e", 5000, 70), ""},
		"from before the last start":               {at(2, "b", 6000, 71), "after its start 2, and the node has served after start 3"},
		"started as often, but by another process": {at(3, "x", 6000, 71), "start 3"},
		"from before the last writes":              {at(3, "c", 4999, 70), "written until 1970-01-01T00:00:05.000Z"},
		"from before a change without timestamp":   {at(3, "c", 5000, 69), "mark 70"},
		"never used by a version that notes it":    {at(0, "", 6000, 71), "start 0"},
	} {
		if got := test.found.Behind(noted); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: %q, want %q", name, got, test.want)
		}
	}
}

func openKeeper(t *testing.T, fs vfs.FS) *Keeper {
	t.Helper()
	k, err := OpenKeeper(KeeperConfig{
		FS: fs, Dir: "", Cluster: func() string { return "c" }, Removed: func(node uint64) bool { return node == 9 }, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// compare asks for node 1. now is nil while the node does not vote.
func compare(t *testing.T, k *Keeper, found Position, now *Position) *adminv1.CompareResponse {
	t.Helper()
	r := &adminv1.CompareRequest{ClusterId: "c", Incarnation: 1, Found: found.Proto()}
	if now != nil {
		r.Now = now.Proto()
	}
	resp, err := k.Compare(context.Background(), r)
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

// A keeper that has heard a node until its end confirms the position. After a restart of its own it only objects, since it
// may have missed something.
func TestKeeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		if err := fs.MkdirAll("", 0o755); err != nil {
			t.Fatal(err)
		}
		k := openKeeper(t, fs)
		first, last := at(1, "a", 1000, 5), at(1, "a", 9000, 8)
		if r := compare(t, k, Position{}, nil); !r.GetConfirmed() {
			t.Error("a new node is not confirmed")
		}
		if r := compare(t, k, at(3, "c", 5000, 7), nil); r.GetConfirmed() || r.GetObjection() != "" {
			t.Errorf("a node that has voted, to a witness that lost its notes: %v", r)
		}
		run, end := context.WithCancel(t.Context())
		go k.Run(run)
		for _, now := range []Position{first, last} {
			if r := compare(t, k, Position{}, &now); r.GetObjection() != "" {
				t.Errorf("objection to a node that votes: %s", r.GetObjection())
			}
			time.Sleep(time.Second)
		}
		if r := compare(t, k, last, nil); !r.GetConfirmed() {
			t.Error("the last position is not confirmed")
		}
		if r := compare(t, k, at(1, "a", 20_000, 30), nil); r.GetConfirmed() || r.GetObjection() != "" {
			t.Errorf("a position that the keeper has not followed: %v", r)
		}
		if r := compare(t, k, first, nil); r.GetObjection() == "" || r.GetConfirmed() {
			t.Errorf("an old copy: %v", r)
		}
		end()
		synctest.Wait()
		k = openKeeper(t, fs.CrashClone(vfs.CrashCloneCfg{}))
		if r := compare(t, k, last, nil); r.GetConfirmed() || r.GetObjection() != "" {
			t.Errorf("after a restart of the keeper: %v", r)
		}
		now := at(2, "b", 10_000, 9)
		if r := compare(t, k, first, &now); r.GetObjection() == "" {
			t.Error("no objection to an old copy that votes, after a restart of the keeper")
		}
		k.file.close()
	})
}

// A question that a node asked before it voted may arrive after its first report, for example at an orchestrator that the node
// knows by two addresses. The report does not make the directory an old copy for the start that has sent it.
func TestQuestionOvertakenByReport(t *testing.T) {
	k := openKeeper(t, vfs.NewMem())
	defer k.file.close()
	found, now := at(1, "a", 1000, 5), at(2, "b", 2000, 6)
	compare(t, k, found, &now)
	for bootID, old := range map[string]bool{"b": false, "c": true, "": true} {
		r, err := k.Compare(t.Context(), &adminv1.CompareRequest{ClusterId: "c", Incarnation: 1, Found: found.Proto(), BootId: bootID})
		if err != nil || (r.GetObjection() != "") != old {
			t.Errorf("start %q gets %v, %v", bootID, r, err)
		}
	}
}

// A crash while a file is written leaves the notes that were there before.
func TestTornNotes(t *testing.T) {
	fs := vfs.NewMem()
	n, _, err := openNotes(fs, "")
	if err != nil {
		t.Fatal(err)
	}
	for i := range int64(3) {
		if err := n.write(map[uint64]Position{1: at(1, "a", i, 1)}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := n.files[n.seq%2].WriteAt([]byte("torn"), 4); err != nil {
		t.Fatal(err)
	}
	n.close()
	n, notes, err := openNotes(fs, "")
	if err != nil || notes[1] != at(1, "a", 1, 1) {
		t.Errorf("notes %v, %v; want the last but one", notes, err)
	}
	n.close()
}

func FuzzDecode(f *testing.F) {
	b, err := content{3, map[uint64]Position{1: at(1, "a", 2, 3)}}.encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) { decode(b) }) // it does not panic
}
