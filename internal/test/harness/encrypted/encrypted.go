// Package encrypted runs tests of stores once more with encryption, and checks what the cipher writes.
package encrypted

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

// variable is set in a test process whose stores are encrypted.
const variable = "KVASIR_TEST_ENCRYPTED"

// Keys are the master keys for the stores of this process. There are none, except in the process that Rerun starts.
var Keys = func() masterkey.Keys {
	if os.Getenv(variable) == "" {
		return nil
	}
	return masterkey.Keys{masterkey.New()}
}()

// HeaderBytes returns where the content of a table begins. A flipped bit before that does no harm, and is not reported.
func HeaderBytes() int {
	if Keys == nil {
		return 0
	}
	return 4096
}

// Disk returns the file system for a store that has Keys.
func Disk(fs vfs.FS) vfs.FS {
	if Keys == nil {
		return fs
	}
	return Checked(fs, func(err error) { panic(err) })
}

// Rerun runs some tests of the calling package in another process, which has Keys.
func Rerun(t *testing.T, tests ...string) {
	if Keys != nil {
		t.Skip("this process is encrypted already")
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^("+strings.Join(tests, "|")+")$")
	cmd.Env = append(os.Environ(), variable+"=1")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	for _, name := range tests {
		if !strings.Contains(string(out), "=== RUN   "+name+"\n") {
			t.Errorf("there is no test %s", name)
		}
	}
}
