#!/bin/bash
# Measures kvctl import --follow: the copy of KEYS keys, the lag at RATE writes a second for DURATION seconds, and the end.
set -e
keys=${KEYS:-1000000} rate=${RATE:-10000} seconds=${DURATION:-60} port=${PORT:-27400}
PATH="$(realpath "$KVASIR_BIN"):$PATH" work=$(mktemp -d -p "${DIR:-/var/tmp}") old=$((port + 99))
export HOME=$work XDG_CONFIG_HOME=$work XDG_CACHE_HOME=$work
cd "$work"
# shellcheck disable=SC2046 # a list
trap 'kill $(jobs -p) 2>/dev/null; kvctl dev stop >/dev/null; rm -rf "$work"' EXIT
millis() { date +%s%3N; }

# writes prints some of them: counters, a queue, a cache with expiries, and a script that makes two.
writes() {
	awk -v n="$1" -v keys="$keys" 'BEGIN {
		srand()
		for (i = 0; i < n; i += 10) {
			k = int(rand() * keys); v = sprintf("%0100d", k)
			printf "incr n%d\r\nincr total\r\nlpush jobs %s\r\nlpush jobs %s\r\nrpop jobs\r\nrpop jobs\r\n", k % 1000, v, v
			printf "set key:%d %s ex 3600\r\nset brief%d %s ex 5\r\n", k, v, k, v
			printf "eval \"redis.call(ARGV[1], KEYS[1]) redis.call(ARGV[2], KEYS[1], 60)\" 1 limit%d incr expire\r\n", k % 5000
		}
	}'
}

kvctl dev --detach --port "$port" >/dev/null
kvctl namespace create moved --redis --database-0 >/dev/null
redis-server --bind 127.0.0.1 --port "$old" --save '' --enable-debug-command yes --repl-diskless-sync-delay 0 >/dev/null &
until redis-cli -p "$old" debug populate "$keys" key 100 >/dev/null 2>&1; do kill -0 $! && sleep 0.1; done

began=$(millis)
kvctl import "redis://127.0.0.1:$old" --follow -n moved -o json > status 2> errors &
follower=$!
until grep -q following status; do kill -0 $follower && sleep 0.1; done
copy=$(($(millis) - began))

writes $((rate * seconds)) | split -a 4 -l $((rate * 9 / 100)) - tick
began=$(millis) due=$began
for tick in tick*; do
	cat "$tick"
	due=$((due + 100)) left=$((due - $(millis)))
	[ $left -le 0 ] || sleep "${left}e-3"
done | redis-cli -p "$old" --pipe >/dev/null
load=$(($(millis) - began)) memory=$(awk '/VmHWM/ {print int($2 / 1024)}' /proc/$follower/status)
lags=$(grep -o '"lag_ms": *[0-9]*' status | tail -n "$seconds" | tr -dc '0-9\n' | sort -n)

began=$(millis)
kill $follower
wait $follower || { cat errors && false; }
end=$(($(millis) - began))

echo "| keys | copied in | writes a second | median lag | greatest lag | end | memory of the follower | comparison |"
echo "|--:|--:|--:|--:|--:|--:|--:|---|"
echo "| $keys | $((copy / 1000)) s | $((rate * seconds * 1000 / load)) | $(sed -n "$((seconds / 2))p" <<< "$lags") ms | $(tail -n 1 <<< "$lags") ms | $end ms" \
	"| $memory MiB | $(kvctl compare "redis://127.0.0.1:$old" -n moved) |"
