package e2e

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// TestPartitionsAsAnOperator follows a partition to its limit, and through backups into namespaces with other rules.
func TestPartitionsAsAnOperator(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	runPage(t, bin, `
says() { # a command prints a text, sooner or later
	local text=$1; shift
	for _ in $(seq 600); do
		if "$@" 2>&1 | grep -q -- "$text"; then return; fi
		sleep 0.2
	done
	"$@"; false
}
kvctl dev --nodes 1 --detach
says 'bad partition rule' kvctl namespace create shop --partition prefix:/
kvctl namespace create shop --conditional --partition prefix:/:1 --feed 1h
kvctl put -n shop bob/1 small
for i in 1 2 3; do head -c 500000 /dev/zero | kvctl put -n shop ann/$i -; done
says '^ann/ .* 1.4 MiB' kvctl namespace partitions
kvctl config set max_partition_bytes 2MiB
says 'will refuse new records at 2' kvctl health
kvctl config set max_partition_bytes 1MiB
says 'refuses new records' kvctl health
says 'has reached its limit' kvctl put -n shop ann/4 v
kvctl put -n shop bob/2 fits
kvctl del -n shop ann/1
kvctl del -n shop ann/2
says '^ann/ .* KiB' kvctl namespace partitions
kvctl put -n shop ann/4 v
mkdir mnt
kvctl backup create /mnt/backups
kvctl backup restore /mnt/backups -n shop --as same
says 'prefix:/:1' kvctl namespace show same
for rule in key none; do
	kvctl backup restore /mnt/backups -n shop --as $rule --partition $rule
	[ "$(kvctl scan -n $rule | cksum)" = "$(kvctl scan -n shop | cksum)" ]
done
[ "$(kvctl scan -n none --reverse --keys-only | xargs)" = 'bob/2 bob/1 ann/4 ann/3' ]
[ "$(kvctl scan -n key --reverse --keys-only)" = "$(kvctl scan -n key --keys-only | tac)" ]
`)
}
