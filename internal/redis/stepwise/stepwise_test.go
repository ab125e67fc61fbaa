package stepwise_test

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/stepwise"
)

func TestAppend(t *testing.T) {
	var got, want []byte
	for _, size := range []int{0, 1, stepwise.StepBytes - 1, stepwise.StepBytes, 3*stepwise.StepBytes + 7, 1} {
		more := make([]byte, size)
		rand.NewChaCha8([32]byte{byte(size)}).Read(more)
		if got, want = stepwise.Append(got, more), append(want, more...); !bytes.Equal(got, want) {
			t.Fatalf("they differ after %d more bytes", size)
		}
	}
}
