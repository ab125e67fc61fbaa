package records_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/sys/supervisor"
)

func TestMain(m *testing.M) {
	supervisor.Main() // kvctl lock starts this program again
	m.Run()
}
