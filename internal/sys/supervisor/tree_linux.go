package supervisor

import (
	"fmt"
	"os/exec"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// executable returns a path of this program that stays valid if an upgrade replaces its file. The supervisor also gets another
// process name from it, so a kill by the caller's name spares the supervisor.
func executable() (string, error) { return "/proc/self/exe", nil }

// adopt makes this process the parent of the command's orphans, and lets the command's first process die with this one.
func adopt(cmd *exec.Cmd) error {
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("cannot become a subreaper: %w", err)
	}
	return nil
}

// childrenByParent returns the IDs of all processes, by the ID of their parent.
func childrenByParent() map[int][]int {
	children := map[int][]int{}
	all, _ := procfs.AllProcs() // /proc exists, because the supervisor was started from it
	for _, p := range all {
		if stat, err := p.Stat(); err == nil { // otherwise the process has ended
			children[stat.PPID] = append(children[stat.PPID], p.PID)
		}
	}
	return children
}
