package lint

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// A name that no test has would hide the next test of that name from CI.
func TestCILeavesOutOnlyTestsThatExist(t *testing.T) {
	list, err := os.ReadFile("../../../.ci/left-out.txt")
	if err != nil {
		t.Fatal(err)
	}
	tests, err := exec.Command("git", "-C", "../../..", "grep", "-h", "^func Test", "--", "*_test.go").Output()
	if err != nil {
		t.Skipf("not a clone: %v", err)
	}
	for name := range strings.SplitSeq(string(list), "\n") {
		if count := strings.Count(string(tests), "func "+name+"("); strings.HasPrefix(name, "Test") && count != 1 {
			t.Errorf(".ci/left-out.txt names %s, and %d tests have that name: want one", name, count)
		}
	}
}
