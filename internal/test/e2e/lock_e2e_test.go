package e2e

import (
	"fmt"
	"testing"
)

// lockJob leaves behind a process that has no parent and a session of its own, and runs $1 first. All processes of the job share
// a lock on the file held, so flock -n held succeeds only when every one of them has ended.
const lockJob = `cat >job.sh <<'END'
exec 9>held; flock 9
(setsid sh -c "$1; touch began; exec sleep 100" &)
sleep 100; echo continued
END`

func TestE2ENoProcessOutlivesItsLock(t *testing.T) {
	s := newShell(t)
	s.want(0, "kvctl dev --detach --nodes 1 --port $P; "+lockJob)
	const ignoreSIGTERM, next = `trap "" TERM`, "kvctl lock l -n playground -- flock -n held echo alone"
	for _, c := range []struct{ name, first, event, code string }{
		{"SIGTERM", "true", "kill $pid; wait $pid || code=$?; " + next, "143"},
		{"SIGKILL", ignoreSIGTERM, "kill -9 $pid; wait $pid || code=$?; " + next, "137"},
		{"SIGKILL to the group", ignoreSIGTERM, "kill -9 -- -$pid; wait $pid || code=$?; " + next, "137"},
		// The kernel may have continued kvctl already, because its process group is orphaned once the job has ended.
		{"suspended", ignoreSIGTERM, "kill -STOP $pid; " + next + " || true; kill -CONT $pid || true; wait $pid || code=$?", "5"},
		{"deleted", ignoreSIGTERM, "kvctl del l -n playground; wait $pid || code=$?; " + next, "5"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &shell{t: t, home: s.home, env: s.env}
			s.want(0, fmt.Sprintf(`rm -f began held
				setsid kvctl lock l -n playground --ttl 6s -- sh job.sh '%s' >log 2>&1 & pid=$!
				until [ -e began ]; do kill -0 $pid; sleep 0.01; done
				%s; echo "code $code."; cat log`, c.first, c.event), "alone", "code "+c.code+".", "!continued")
		})
	}
	t.Run("in the background", func(t *testing.T) {
		s := &shell{t: t, home: s.home, env: s.env}
		s.want(0, `: >log # that of an earlier case may have the same words
			kvctl lock l -n playground -- sh -c '(until [ -e go ]; do sleep 0.01; done; echo finished) & exit 7' >log 2>&1 & pid=$!
			trap 'touch go' EXIT
			until grep -q 'lock is held until' log; do kill -0 $pid; sleep 0.01; done
			kvctl lock l -n playground --wait 0s -- true || echo "second $?."
			touch go; wait $pid || echo "first $?."; cat log`, "second 5.", "first 7.", "finished")
	})
	t.Run("the supervisor is killed", func(t *testing.T) {
		s := &shell{t: t, home: s.home, env: s.env}
		s.want(1, `kvctl lock other -n playground --ttl 1h -- sh -c 'kill -9 $PPID; exec sleep 100'`, "the lock is left to expire")
		s.want(5, "kvctl lock other -n playground --wait 0s -- true", "is held by")
	})
	t.Run("descriptors", func(t *testing.T) {
		s := &shell{t: t, home: s.home, env: s.env}
		s.want(0, `kvctl lock l -n playground -- sh -c 'cat <&3' 3<<<inherited`, "inherited")
	})
	t.Run("on a terminal", func(t *testing.T) {
		s := &shell{t: t, home: s.home, env: s.env}
		s.want(0, `cat >ask.sh <<'END'
trap 'echo interrupted; exit 3' INT
read name </dev/tty; echo "hello $name"; touch asked; read never
END
			{ echo ann; timeout 60 sh -c 'until [ -e asked ]; do sleep 0.01; done'; printf '\003'; } |
				timeout 90 script -qec 'exec kvctl lock l -n playground -- sh ask.sh' /dev/null || echo "code $?."`, "hello ann", "interrupted", "code 3.")
	})
}
