package httpkv

import (
	"net/http"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// snapshot takes a snapshot of a namespace, or keeps one for longer.
func (x *exchange) snapshot() error {
	a, err := x.readWithoutBody()
	if err != nil {
		return err
	}
	var keep time.Duration
	if text := x.query.Get("keep"); text != "" {
		if keep, err = parse.Duration(text); err != nil {
			return badRequest("keep", "keep %.32q: want a time with its unit, such as 10m", text)
		}
	}
	done, err := x.allowed(&kvv1.SessionCall{Request: &kvv1.SessionCall_Snapshot{Snapshot: &kvv1.SnapshotRequest{Namespace: x.namespace}}})
	if err != nil {
		return err
	}
	taken, err := x.db.Snapshot(x.within(a.timeout), keep, a.options...)
	done(err)
	if err != nil {
		return err
	}
	return x.sendJSON(http.StatusOK, jsondoc.Object{"snapshot", taken.String()})
}
