#!/bin/sh
# Runs a measurement, and writes the tables that it prints to docs/internals/measured/NAME.md, with the command and the machine.
# usage: internal/test/bench/measured.sh NAME COMMAND...
set -e
name="$1"
shift
log="$(mktemp)"
trap 'rm -f "$log" "$log.code"' EXIT
{ "$@" 2>&1 && echo 0 || echo 1; } | tee "$log"
[ "$(tail -n 1 "$log")" = 0 ]
grep -q '^[[:space:]]*|' "$log" || { echo "the measurement has printed no table, so docs/internals/measured/$name.md stays as it is"; exit 1; }
{
	measurement="${name#bench-}"
	echo "# make bench NAME=${measurement%%-[0-9]*}" # a name may end with a size
	echo
	echo "Machine: $(getconf _NPROCESSORS_ONLN) processors ($(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1)), $(awk '/MemTotal/ {print int($2 / 1048576 + 0.5)}' /proc/meminfo) GiB of memory. Date: $(date +%F)."
	awk '{ sub(/^[ \t]+/, ""); sub(/^[a-z_]+_test.go:[0-9]+: /, "") } /^\|/ { if (!inside) print (title == "" ? "" : "\n" title "\n"); inside = 1; title = ""; print; next } { inside = 0; if ($0 != "" && !/^(===|---) /) title = $0 }' "$log"
} > "docs/internals/measured/$name.md"
echo "the tables are in docs/internals/measured/$name.md"
