package httpkv

import (
	"net/http"
	"strconv"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// This file has what scans and watches share.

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
	if !x.conn.transport.Reply(len(part), x.status == 0) {
		return errNoRoom()
	}
	defer x.conn.transport.Written(len(part))
	defer x.conn.transport.Pages()()
	if x.status == 0 {
		x.w.Header().Set("X-Accel-Buffering", "no") // or nginx holds events back
		x.begin(http.StatusOK, contentType)
	}
	if _, err := x.w.Write(part); err != nil {
		return err
	}
	return http.NewResponseController(x.w).Flush()
}

func errStopping() error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonStopping, "the node is stopping: continue at another one")
}
