#!/bin/sh
# Repeats the tests whose functions are new or changed since a commit, to find those that depend on luck.
# usage: internal/test/repeat.sh COMMIT GO-TEST-COMMAND...
set -e
cd "$(dirname "$0")/../.."
base="$1"
shift
git rev-parse --quiet --verify "$base^{commit}" >/dev/null || { echo "repeat: there is no commit $base: give BASE a commit or a branch" >&2; exit 2; }

# changed_tests prints the names of the changed tests in a directory, separated by |.
changed_tests() {
	{
		git diff --function-context --unified=0 "$base" -- ":(glob)$1/*_test.go"
		git ls-files --others --exclude-standard -- ":(glob)$1/*_test.go" | xargs -r sed 's/^/+/'
	} | sed -n 's/^[ +]func \(Test[A-Za-z0-9_]*\)(t .*/\1/p' | sort -u | paste -sd '|'
}

files="$(git diff --name-only --diff-filter=d "$base" -- '*_test.go'; git ls-files --others --exclude-standard -- '*_test.go')"
status=0 found=
for directory in $(echo "$files" | xargs -r -n 1 dirname | sort -u); do
	tests="$(changed_tests "$directory")"
	[ -n "$tests" ] || continue
	found=yes
	echo "repeat: $directory: $tests"
	(cd "$directory" && "$@" -run "^($tests)\$" .) || status=1
done
[ -n "$found" ] || echo "repeat: no test has changed since $base"
exit $status
