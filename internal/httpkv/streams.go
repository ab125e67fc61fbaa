package httpkv

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/document"
	"github.com/kvasirdb/kvasir/internal/fault"
	"github.com/kvasirdb/kvasir/internal/rpc"
	"github.com/kvasirdb/kvasir/internal/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// readRange reads the keys that a scan or a watch is about.
func (x *exchange) readRange() (keys client.Range, err error) {
	keys = client.Range{Prefix: []byte(x.query.Get("prefix")), Start: []byte(x.query.Get("start")), End: []byte(x.query.Get("end"))}
	if x.query.Has("limit") {
		if keys.Limit, err = strconv.Atoi(x.query.Get("limit")); err != nil || keys.Limit < 0 {
			return keys, badRequest("limit", "limit %.32q: want a number of records, or 0 for all", x.query.Get("limit"))
		}
	}
	keys.KeysOnly, err = x.flag("keys_only")
	return keys, err
}

// sendPart sends a part of a long reply. The first part is refused if too many replies wait for their clients already.
func (x *exchange) sendPart(contentType string, part []byte) error {
	if !x.conn.guest.Reply(len(part), x.status == 0) {
		return errNoRoom()
	}
	defer x.conn.guest.Written(len(part))
	defer x.conn.guest.Pages()()
	if x.status == 0 {
		x.w.Header().Set("X-Accel-Buffering", "no") // or nginx holds events back
		x.begin(http.StatusOK, contentType)
	}
	if _, err := x.w.Write(part); err != nil {
		return err
	}
	return http.NewResponseController(x.w).Flush()
}

// scan sends a line for each record. Rights and the timeout count for each page.
func (x *exchange) scan() error {
	const linesType = "application/x-ndjson"
	a, err := x.readArguments()
	if err != nil {
		return err
	}
	keys, err := x.readRange()
	if err != nil {
		return err
	}
	var resume []byte
	for more := true; more && err == nil; more = len(resume) > 0 {
		var records []client.Record
		if records, resume, err = x.scanPage(a, keys, resume); err == nil {
			var lines []byte
			for _, r := range records {
				lines = appendLine(lines, document.Record(r, keys.KeysOnly))
			}
			err = x.sendPart(linesType, lines)
		}
	}
	if err != nil && x.status != 0 {
		// The status has been sent. The broken connection makes sure that no program takes the lines for all.
		_ = x.sendPart(linesType, appendLine(nil, describe(err).doc()))
		panic(http.ErrAbortHandler)
	}
	return err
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

func errStopping() error {
	return fault.Errorf(codes.Unavailable, fault.ReasonStopping, "the node is stopping: continue at another one")
}

// readWatchOptions reads where a watch begins.
func (x *exchange) readWatchOptions() ([]client.CallOption, error) {
	options := []client.CallOption{client.Namespace(x.namespace), client.RememberWithinNode(4096)}
	for name, option := range map[string]client.CallOption{"from_start": client.FromStart(), "in_order": client.InOrder()} {
		if on, err := x.flag(name); err != nil {
			return nil, err
		} else if on {
			options = append(options, option)
		}
	}
	// A client that connects again keeps its URL, so the header is newer. A + in a query is a space.
	text := cmp.Or(x.r.Header.Get("Last-Event-ID"), strings.ReplaceAll(x.query.Get("token"), " ", "+"))
	token, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return nil, badRequest("token", "the token is damaged: want that of a watermark")
	}
	return append(options, client.From(token)), nil
}

// watch sends server-sent events. Watermarks have their token as identifier, so a client that connects again continues there.
func (x *exchange) watch() error {
	keys, err := x.readRange()
	if err != nil {
		return err
	}
	options, err := x.readWatchOptions()
	if err != nil {
		return err
	}
	if err := x.caller.Use(x.cfg.Topology(), "Watch", x.namespace, keys.Prefix, topology.Read); err != nil {
		return err
	}
	// Each watch has a connection to a node as well, which may be this one.
	defer x.watches.Add(-1)
	if most := int64(rpc.MostGuests() / 4); x.watches.Add(1) > most {
		return fault.Errorf(codes.ResourceExhausted, fault.ReasonOverloaded, "this node serves %d watches over HTTP already: use another node", most)
	}
	ctx, cancel := context.WithCancel(x.conn.ctx)
	defer cancel()
	defer context.AfterFunc(x.r.Context(), cancel)()
	defer context.AfterFunc(x.stopping, cancel)()
	var change client.Change
	for change, err = range x.db.Watch(ctx, keys, options...) {
		if err == nil {
			err = x.caller.Keeps(x.cfg.Topology(), "Watch", x.namespace, topology.Read)
		}
		if err == nil {
			err = x.sendEvent(change.Token, document.Change(change))
		}
		if err != nil {
			break
		}
	}
	if errors.Is(err, context.Canceled) && x.stopping.Err() != nil {
		err = errStopping()
	}
	if x.status == 0 {
		return err
	}
	_ = x.sendEvent(nil, append(document.Object{"kind", "error"}, describe(err).doc()...)) // the client may have left
	return nil
}

func (x *exchange) sendEvent(token []byte, doc document.Object) error {
	var event []byte
	if len(token) > 0 {
		event = []byte("id: " + document.Token(token) + "\n")
	}
	return x.sendPart("text/event-stream", append(appendLine(append(event, "data: "...), doc), '\n'))
}
