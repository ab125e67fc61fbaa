package retry

import (
	"io"
	"os"
	"testing"
	"testing/synctest"
)

func TestOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := os.ErrDeadlineExceeded
		for _, results := range [][]error{{nil}, {late, nil}, {late, io.EOF}, {late, late, late, late, late}} {
			calls := 0
			err := On(t.Context(), func() error { calls++; return results[calls-1] }, late)
			if calls != len(results) || err != results[calls-1] {
				t.Errorf("%v: %v after %d calls", results, err, calls)
			}
		}
	})
}
