package httpkv

import (
	"encoding/base64"
	"net/http"
	"strings"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/scantoken"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const linesType = "application/x-ndjson"

// scanBytes is the memory of a usual page, as records and as lines. A scan reserves it for its whole time, since only its first page can be refused.
const scanBytes = 4 << 20

// Preferences of a scan (RFC 7240).
const (
	// preferEndLine asks for a last line that says that the reply is whole.
	preferEndLine = "end-line"
	// preferPage asks for that line, and for one page only, which fits into memory and comes within the timeout. It may have no
	// records if many were deleted, so the end line says where the next one begins.
	preferPage = "page"
)

// scan sends a line for each record. Rights and the timeout count for each page.
func (x *exchange) scan() error {
	a, err := x.readArguments()
	if err != nil {
		return err
	}
	keys, err := x.readRange()
	if err != nil {
		return err
	}
	if reverse, err := x.flag("reverse"); err != nil {
		return err
	} else if reverse {
		a.options = append(a.options, client.Reverse())
	}
	if !x.r.ProtoAtLeast(1, 1) {
		// HTTP/1.0, which nginx speaks by default, has no chunks: the end of the connection is the end of the body. Only a reset
		// tells the two apart, and the kernel has to send it, since this process may be killed (RFC 9112, section 8).
		port.Of(x.conn.Conn).ResetOnClose(true)
	}
	if err = x.sendRecords(a, keys); err != nil && x.status != 0 {
		// The status has been sent. The broken connection makes sure that no program takes the lines for all.
		_ = x.sendPart(linesType, appendLine(nil, describe(err).doc()))
		panic(http.ErrAbortHandler)
	}
	if !x.r.ProtoAtLeast(1, 1) {
		port.Of(x.conn.Conn).ResetOnClose(false)
	}
	return err
}

func (x *exchange) sendRecords(a arguments, keys client.Range) error {
	preference, resume, err := x.readPreference()
	if err != nil {
		return err
	}
	if preference != "" {
		x.w.Header().Set("Preference-Applied", preference)
	}
	a.options = append(a.options, clientopt.NodePages())
	if preference != preferPage {
		a.options = append(a.options, clientopt.PagesOfSnapshot(new(uint64)))
	}
	if err := x.memory.Resize(x.conn.ctx, scanBytes); err != nil {
		return err
	}
	limit := keys.Limit
	if limit > 0 && preference != "" {
		keys.Limit = max(limit+1, limit) // one more record shows whether any follows; limit may be the greatest integer
	}
	if after, _, err := scantoken.Decode(resume); err == nil && limit > 0 {
		resume = scantoken.Encode(after, 0) // the records of earlier replies do not count towards the limit
	}
	var lastKey []byte
	for sent, last := 0, false; !last; {
		var records []client.Record
		if records, resume, err = x.scanPage(a, keys, resume); err != nil {
			return err
		}
		limited := limit > 0 && sent+len(records) > limit
		if limited {
			records = records[:limit-sent]
		}
		if len(records) > 0 {
			lastKey = records[len(records)-1].Key
		}
		if limited {
			resume = scantoken.Encode(lastKey, 0)
		}
		var lines []byte
		for _, r := range records {
			lines = appendLine(lines, jsondoc.Record(r, keys.KeysOnly))
		}
		sent += len(records)
		last = limited || len(resume) == 0 || preference == preferPage || x.r.Method == http.MethodHead
		if last && preference != "" {
			lines = appendLine(lines, jsondoc.Object{
				"end", true, "records", sent, "more", len(resume) > 0, "resume,omitempty", base64.RawURLEncoding.EncodeToString(resume),
			})
		}
		if err := x.sendPart(linesType, lines); err != nil {
			return err
		}
	}
	return nil
}

// readPreference returns preferPage with where the page begins, preferEndLine, or "".
func (x *exchange) readPreference() (preference string, resume []byte, err error) {
	for item := range strings.SplitSeq(strings.Join(x.r.Header.Values("Prefer"), ","), ",") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(item), "="); strings.ToLower(name) {
		case preferEndLine:
			preference = preferEndLine
		case preferPage:
			if resume, err = base64.RawURLEncoding.DecodeString(value); err != nil {
				return "", nil, badRequest("Prefer", "the value of page is damaged: want the field resume of the last end line")
			}
			return preferPage, resume, nil
		}
	}
	return preference, nil, nil
}

func (x *exchange) scanPage(a arguments, keys client.Range, resume []byte) ([]client.Record, []byte, error) {
	if x.stopping.Err() != nil {
		return nil, nil, errStopping()
	}
	done, err := x.allowed(&kvv1.SessionCall{Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{Namespace: x.namespace, Prefix: keys.Prefix, Start: keys.Start, End: keys.End}}})
	if err != nil {
		return nil, nil, err
	}
	records, resume, err := x.db.ScanPage(x.within(a.timeout), keys, resume, a.options...)
	done(err)
	return records, resume, err
}
