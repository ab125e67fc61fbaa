package coordinator

import (
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// A write that has succeeded once remains so: later replies change nothing.
func TestSuccessIsFinal(t *testing.T) {
	w := &replicatedWrite{}
	w.run = &run{}
	w.mu.Write = request.Write{Goals: quorum.Goals{{N: 3, Need: 2}}, Slots: make([]quorum.Slot, 3), Waiting: 3}
	for i := range w.mu.Slots {
		w.mu.Slots[i].Write[0] = uint64(i + 1)
	}
	w.mu.Begin()
	w.mu.Ack(1)
	if settled, _ := w.evaluate(); settled {
		t.Fatal("one acknowledgement was enough")
	}
	w.mu.Ack(2)
	if settled, err := w.evaluate(); !settled || err != nil {
		t.Fatal("two acknowledgements were not enough")
	}
	w.mu.Fail(3, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonBelowPromise, "promised"))
	if err := w.wait(); err != nil {
		t.Error(err)
	}
}
