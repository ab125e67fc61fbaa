package terminal

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

func TestProgress(t *testing.T) {
	var out bytes.Buffer
	p := StartProgress(&out, true, "importing", 1000)
	p.Rows.Store(1234)
	p.Bytes.Store(500)
	if got, want := p.status(2*time.Second), "importing  ████████████░░░░░░░░░░░░  50%  1,234 rows  617 rows/s  about 2 s left"; got != want {
		t.Errorf("bar %q, want %q", got, want)
	}
	p.Say("line 7: no")
	p.End()
	p.Say("too late")
	if got := out.String(); !strings.Contains(got, ClearLine+"line 7: no\n") || !strings.HasSuffix(got, ClearLine) || strings.Contains(got, "too late") {
		t.Errorf("wrote %q", got)
	}
	p = StartProgress(&out, false, "exporting", 0)
	p.End()
	if got, want := p.status(0), "exporting  0 rows  0 rows/s"; got != want {
		t.Errorf("bar %q, want %q", got, want)
	}
}
