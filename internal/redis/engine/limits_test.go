package engine_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// countedRows have the numbers below count as keys, in four bytes each. Each use of a key takes some virtual time.
type countedRows struct {
	count uint32
	delay time.Duration
}

func (r countedRows) Get([]byte) (engine.Row, error) {
	time.Sleep(r.delay)
	return engine.Row{Value: []byte("v")}, nil
}

func (countedRows) Put([]byte, []byte, engine.Expiry, bool) error { return nil }

func (countedRows) Holds([]byte) bool { return true }

func (r countedRows) Scan(keys engine.Range, yield func(key, value []byte) bool) error {
	for n := range r.count {
		time.Sleep(r.delay)
		key := binary.BigEndian.AppendUint32(nil, n)
		if bytes.Compare(key, keys.Start) >= 0 && !yield(key, nil) {
			break
		}
	}
	return nil
}

// execute returns the reply to a command, or the text of its error. No cursor is known.
func execute(t *testing.T, rows engine.Rows, limits engine.Limits, command string) string {
	limits.Bytes = engine.SmallBytes
	p := &engine.Program{Commands: [][][]byte{bytes.Fields([]byte(command))}}
	r, err := engine.Execute(t.Context(), p, rows, &engine.Env{Limits: limits, Cursors: &engine.Cursors{}})
	if err != nil {
		return err.Error()
	}
	return string(r.Reply)
}

func TestLimitsOfWork(t *testing.T) {
	small, large := engine.Limits{Time: 2 * time.Second}, engine.Limits{Time: time.Minute, Large: true}
	unlimited := engine.Limits{Time: 2 * time.Second, NoWorkLimit: true}
	many, slow := countedRows{count: 4_100_000}, countedRows{count: 5000, delay: time.Second}
	keys := ""
	for i := range 5000 {
		keys += fmt.Sprint(" k", i)
	}
	for _, tc := range []struct {
		rows          countedRows
		limits        engine.Limits
		command, want string
	}{
		{countedRows{count: 3_999_999}, small, "dbsize", ":3999999\r\n"},
		{many, small, "dbsize", "4,000,000 members and pages"},
		{many, large, "dbsize", ":4100000\r\n"},
		{many, unlimited, "dbsize", ":4100000\r\n"},
		{slow, large, "dbsize", "redis.max_command_time"},
		{slow, large, "exists" + keys, "redis.max_command_time"},
		{slow, large, "del" + keys, ":5000\r\n"},
		{slow, large, "unlink" + keys, ":5000\r\n"},
		{slow, unlimited, "dbsize", ":5000\r\n"},
		{slow, large, "scan 12345 count 1", "*1\r\n$4\r\n\x00\x00\x00\x00\r\n"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := execute(t, tc.rows, tc.limits, tc.command); !strings.Contains(got, tc.want) {
				t.Errorf("%.20s on %+v with %+v gives %.200q, want %q", tc.command, tc.rows, tc.limits, got, tc.want)
			}
		})
	}
}
