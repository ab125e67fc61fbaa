package httpkv

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"net/http"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

const eventsType = "text/event-stream"

// readWatchOptions reads where a watch begins.
func (x *exchange) readWatchOptions() ([]client.CallOption, error) {
	options := []client.CallOption{client.Namespace(x.namespace), clientopt.MaxDelivered(4096)}
	for name, option := range map[string]client.CallOption{"from_start": client.FromStart(), "in_order": client.InOrder(), "expiries": client.Expiries()} {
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

// maxWatchRefusals is how many nodes are tried for a watch that lacks replicas to begin.
const maxWatchRefusals = 3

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
	if most := int64(rpc.MaxGatewayConns() / 4); x.watches.Add(1) > most {
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "this node serves %d watches over HTTP already: use another node", most)
	}
	ctx, cancel := context.WithCancel(x.conn.ctx)
	defer cancel()
	defer context.AfterFunc(x.r.Context(), cancel)()
	defer context.AfterFunc(x.stopping, cancel)()
	// A watch that cannot begin would leave the client without any answer. A single node that says so may just be cut off.
	var refusals []error
	options = append(options, client.Interrupted(func(cause error) {
		if e, ok := errors.AsType[*client.Error](cause); ok && e.Reason == kverror.ReasonNotEnoughReplicas && x.status == 0 {
			if refusals = append(refusals, cause); len(refusals) == maxWatchRefusals {
				cancel()
			}
		}
	}))
	var change client.Change
	for change, err = range x.db.Watch(ctx, keys, options...) {
		if err == nil {
			err = x.caller.Keeps(x.cfg.Topology(), "Watch", x.namespace, topology.Read)
		}
		if err == nil {
			err = x.sendEvent(change.Token, jsondoc.Change(change))
		}
		if err != nil {
			break
		}
		if x.r.Method == http.MethodHead {
			return nil
		}
	}
	if errors.Is(err, context.Canceled) && x.stopping.Err() != nil {
		err = errStopping()
	}
	if len(refusals) >= maxWatchRefusals {
		return refusals[0]
	}
	if x.status == 0 {
		return err
	}
	_ = x.sendEvent(nil, append(jsondoc.Object{"kind", "error"}, describe(err).doc()...)) // the client may have left
	return nil
}

func (x *exchange) sendEvent(token []byte, doc jsondoc.Object) error {
	var event []byte
	if len(token) > 0 {
		event = []byte("id: " + jsondoc.Token(token) + "\n")
	}
	return x.sendPart(eventsType, append(appendLine(append(event, "data: "...), doc), '\n'))
}

// asksEventSourceAgain tells an EventSource of an error that may pass, and reports whether it has. By the HTML standard, that connects
// again after a stream has ended, but gives up for good at any status other than 200.
func (x *exchange) asksEventSourceAgain(f failure) bool {
	passes := f.status == http.StatusTooManyRequests || f.status == http.StatusServiceUnavailable
	if !passes || x.op.name != "watch" || !strings.Contains(x.r.Header.Get("Accept"), eventsType) {
		return false
	}
	event := appendLine([]byte("retry: 1000\ndata: "), append(jsondoc.Object{"kind", "error"}, f.doc()...))
	_ = x.send(http.StatusOK, eventsType, append(event, '\n')) // as in fail
	return true
}
