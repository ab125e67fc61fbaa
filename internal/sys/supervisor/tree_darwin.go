package supervisor

import (
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

func executable() (string, error) { return os.Executable() }

// adopt does nothing, because macOS has no subreapers. The supervisor loses sight of a process when its parent ends.
func adopt(*exec.Cmd) error { return nil }

// childrenByParent returns the IDs of all processes, by the ID of their parent.
func childrenByParent() map[int][]int {
	children := map[int][]int{}
	all, _ := unix.SysctlKinfoProcSlice("kern.proc.all") // after a failure, the next round of SIGKILL asks again
	for _, p := range all {
		parent := int(p.Eproc.Ppid)
		children[parent] = append(children[parent], int(p.Proc.P_pid))
	}
	return children
}
