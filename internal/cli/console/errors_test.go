package console

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/transport/fault"
)

func TestExitCodes(t *testing.T) {
	for _, c := range []struct {
		err  error
		want int
	}{
		{errors.New("x"), 1},
		{Usagef("x"), 2},
		{fmt.Errorf("x: %w", client.ErrInvalidArgument), 2},
		{&client.Error{Code: "InvalidArgument"}, 2},
		{MissingError{"key", "k", nil}, 3},
		{client.ErrNotFound, 3},
		{&client.Error{Code: "NotFound"}, 3},
		{fault.Errorf(codes.Unavailable, "X", "x"), 4},
		{fault.Errorf(codes.DeadlineExceeded, "X", "x"), 4},
		{fmt.Errorf("x: %w", &client.Error{Code: "ResourceExhausted"}), 4},
		{NoClusterError{}, 4},
		{client.ErrOutcomeUnknown, 4},
		{fault.Errorf(codes.Aborted, "X", "x"), 5},
		{fault.Errorf(codes.FailedPrecondition, "X", "x"), 1},
		{fault.Errorf(codes.AlreadyExists, "X", "x"), 1},
		{fault.AsError(errors.New("x")), 1},
	} {
		if got := ExitCode(c.err); got != c.want {
			t.Errorf("%T %v: exit code %d, want %d", c.err, c.err, got, c.want)
		}
	}
}
