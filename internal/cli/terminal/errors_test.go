package terminal

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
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
		{display.MissingError{What: "key", Name: "k"}, 3},
		{client.ErrNotFound, 3},
		{&client.Error{Code: "NotFound"}, 3},
		{kverror.Errorf(codes.Unavailable, "X", "x"), 4},
		{kverror.Errorf(codes.DeadlineExceeded, "X", "x"), 4},
		{fmt.Errorf("x: %w", &client.Error{Code: "ResourceExhausted"}), 4},
		{NoClusterError{}, 4},
		{client.ErrOutcomeUnknown, 4},
		{kverror.Errorf(codes.Aborted, "X", "x"), 5},
		{kverror.Errorf(codes.FailedPrecondition, "X", "x"), 1},
		{kverror.Errorf(codes.AlreadyExists, "X", "x"), 1},
		{kverror.AsError(errors.New("x")), 1},
	} {
		if got := ExitCode(c.err); got != c.want {
			t.Errorf("%T %v: exit code %d, want %d", c.err, c.err, got, c.want)
		}
	}
}
