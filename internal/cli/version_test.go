package cli_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

func TestVersion(t *testing.T) {
	clitest.Run(t, func(*cli.App) {}, "version").Want(t, 0, "kvctl v0-test (go1.")
	if d := clitest.Decode(t, clitest.Run(t, func(*cli.App) {}, "version", "-o", "json").Want(t, 0).Stdout); d["software"] != "v0-test" {
		t.Errorf("document %v", d)
	}
	clitest.Run(t, func(*cli.App) {}, "completion", "bash").Want(t, 0, "complete")
}
