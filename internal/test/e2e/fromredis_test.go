package e2e

import (
	"os/exec"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// withRedis has shell functions for servers at the ports A, B and S, and for a follower.
const withRedis = `
A=$((P+19)) B=$((P+28)) S=$((P+29))
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
trap 'echo "failed at line $LINENO: $BASH_COMMAND"; tail -n 30 *.log' ERR; set -E
within() { for _ in $(seq 1200); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; "$@"; }
says() { redis-cli -p "$1" "${@:3}" | grep -q "$2"; }
server() { mkdir -p $1; redis-server --bind 127.0.0.1 --port $1 --dir $1 --save '' --repl-diskless-sync-delay 0 "${@:2}" >/dev/null & server=$!; within redis-cli -p $1 ping; }
begin() { : > run.log; kvctl "$@" >> run.log 2>&1 & running=$!; }
in_step() { within grep -q 'is in step' run.log; }
end() { kill $running; wait $running && cat run.log; }
refused() { if "$@" > refused.log 2>&1; then return 1; fi; cat refused.log; }
`

// withAllDigits is a filter that writes fractions as Redis 7.0 does. Later versions and Kvasir leave out the digits that a parser does not need.
const withAllDigits = "awk '/^[0-9]+[.][0-9]+$/ { printf \"%.17g\\n\", $0; next } { print }'"

func newRedisShell(t *testing.T, nodes string) *shell {
	s := newShell(t)
	for _, program := range []string{"redis-server", "redis-benchmark"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
	s.want(0, "kvctl dev --detach --port $P --nodes "+nodes+"; kvctl namespace create r --redis --database-0")
	return s
}

// The follower is killed ten times, and a node once, under counters, queues, scripts and expiries that are extended at their last moment.
// Sentinel replaces the primary meanwhile.
func TestE2EFollowerIsKilled(t *testing.T) {
	s := newRedisShell(t, "3")
	s.want(0, withRedis+`
server $A --repl-backlog-size 64mb; first=$server
server $B --repl-backlog-size 64mb --replicaof 127.0.0.1 $A
within says $B link_status:up info replication
printf 'sentinel monitor shop 127.0.0.1 %d 1\nsentinel down-after-milliseconds shop 2000\nsentinel failover-timeout shop 3000\n' $A > sentinel.conf
redis-server sentinel.conf --sentinel --bind 127.0.0.1 --port $S >/dev/null &
within says $S $B sentinel replicas shop
script='local k = "limit" .. ARGV[1] redis.call("incr", k) redis.call("pexpire", k, 150) redis.call("incr", "total") redis.call("lpush", "queue", redis.call("get", k))
	redis.call("ltrim", "queue", 0, 999) redis.call("select", 2) redis.call("hincrby", "sums", ARGV[1], redis.call("incr", k)) redis.call("expire", k, 30)'
writer() { while [ ! -e stop ]; do timeout 3 redis-benchmark -p $(redis-cli -p $S sentinel get-master-addr-by-name shop | tail -1) -c 1 -n 200 -r 20 eval "$script" 0 __rand_int__ || true; sleep 0.1; done >/dev/null 2>&1; }
grown() { [ $(redis-cli -p $B get total) -gt $total ]; }
writer & writing=$!
for round in $(seq 10); do
	begin import redis://127.0.0.1:$S --follow -n r; in_step
	case $round in
	3) kvctl dev kill node2; sleep 1; kvctl dev start node2 ;;
	6) kill -9 $first; within says $S $B sentinel get-master-addr-by-name shop; total=$(redis-cli -p $B get total); within grown ;;
	*) sleep 0.$((RANDOM % 10)); [ $round = 1 -o $round = 7 ] || ! grep 'copied again' run.log || false ;;
	esac
	kill -9 $running; wait $running || true
done
begin import redis://127.0.0.1:$S --follow -n r; in_step
refused end; grep 'do not switch' run.log
begin import redis://127.0.0.1:$S --follow -n r; in_step
touch stop; wait $writing; end
refused grep 'known-replica .* 0$' sentinel.conf
kvctl compare redis://127.0.0.1:$S -n r
[ "$(redis-cli -p $B get total)" = "$(kvctl get total -n r)" ] && [ $(kvctl get total -n r) -gt 1000 ]
[ $(redis-cli -p $R -n 2 ttl limit000000000001) -le 30 ]

kvctl put new 1 -n r
refused kvctl import redis://127.0.0.1:$S --follow -n r`, "safe to switch", "equal: ", "to delete them, use --replace")
}

// The way of the manual: a trial, the move, the proof, and the way back.
func TestE2EFromRedisAndBack(t *testing.T) {
	s := newRedisShell(t, "1")
	s.want(0, withRedis+`
server $A --enable-debug-command yes; address=redis://127.0.0.1:$A
printf '%s\n' 'debug populate 5000' 'rpush jobs a b' 'zadd top 1.5 ann' 'pfadd seen a' 'setex session 9000 x' 'select 3' 'xadd s 1-1 f v' 'xgroup create s g 0' \
	'xreadgroup group g c streams s >' "eval \"for i=1,3000 do redis.call('hset','large',i,i) redis.call('rpush','long',i) end\" 0" | redis-cli -p $A >/dev/null
kvctl import $address --dry-run | tee trial.log
eval "$(grep '^  kvctl namespace' trial.log)"
redis-cli -p $A set $(head -c 5000 /dev/zero | tr '\0' k) v; redis-cli -p $A client pause 1
refused kvctl import $address --dry-run
refused kvctl import $address --follow
redis-cli -p $A del $(head -c 5000 /dev/zero | tr '\0' k)
begin import $address --follow; in_step
redis-cli -p $A -n 5 set doomed 1; redis-cli -p $A -n 5 flushdb; redis-cli -p $A swapdb 3 4; redis-cli -p $A lpop jobs
within kvctl compare $address; end

kvctl put extra 1; kvctl del top; kvctl put key:7 other; kvctl ttl session 1h
refused kvctl compare $address
refused kvctl export $address --follow
begin export $address --follow --replace; in_step
kvctl incr later; end
kvctl compare $address; says $A 1 get later
server $B; kvctl export redis://127.0.0.1:$B; kvctl compare redis://127.0.0.1:$B
refused kvctl export redis://127.0.0.1:$B/7`,
		"stream", "0 keys would be refused", "Kvasir lacks 0 commands", "more than 4096 bytes", "CLIENT PAUSE", "because Redis has run SWAPDB", "safe to switch: namespace default", "safe to switch: redis://",
		"only in Kvasir", "only in Redis", "the values differ", "expires at", "4 different", "were left out")
}

func TestE2EFollowingWithoutReplication(t *testing.T) {
	s := newRedisShell(t, "1")
	s.want(0, withRedis+`
server $A --rename-command psync '' --rename-command sync ''; address=redis://127.0.0.1:$A
redis-cli -p $A -n 1 mset a 1 b 2; redis-cli -p $A set old 1
kvctl import $address --dry-run -n r
refused kvctl import $address --follow -n r
redis-cli -p $A config set notify-keyspace-events EA
begin import $address --follow -n r; in_step
redis-cli -p $A rpush jobs a; within says $R a lindex jobs 0
redis-cli -p $A client kill type pubsub; redis-cli -p $A del old; within says $R 0 exists old
redis-cli -p $A -n 1 flushdb
end; kvctl compare $address -n r`, "so --follow needs notify-keyspace-events", "sends no keyspace events", "They can be lost", "safe to switch", "equal: 1 key")
}

func TestE2EFollowingARedisCluster(t *testing.T) {
	s := newRedisShell(t, "1")
	s.want(0, withRedis+`
for port in $A $B; do server $port --cluster-enabled yes --cluster-port $((port-10)) --cluster-announce-ip 127.0.0.1; done
redis-cli -p $A cluster addslotsrange 0 8191; redis-cli -p $B cluster addslotsrange 8192 16383; redis-cli -p $A cluster meet 127.0.0.1 $B $((B-10))
for port in $A $B; do within says $port cluster_state:ok cluster info; done
fill() { for i in $(seq 100); do echo "rpush {$i}list $1"; echo "incr n$i"; done | redis-cli -c -p $A >/dev/null; }
fill before; begin import redis://127.0.0.1:$B --follow -n r; in_step; fill during
redis-cli --cluster reshard 127.0.0.1:$A --cluster-from $(redis-cli -p $A cluster myid) --cluster-to $(redis-cli -p $B cluster myid) --cluster-slots 400 --cluster-yes >/dev/null
fill after; within kvctl compare redis://127.0.0.1:$A -n r
kill -9 $running; wait $running || cat run.log # it may not have seen the last move of a slot yet
begin import redis://127.0.0.1:$B --follow -n r; in_step; end
kvctl compare redis://127.0.0.1:$A -n r
kvctl del n1 -n r; kvctl export redis://127.0.0.1:$A -n r --replace; kvctl compare redis://127.0.0.1:$A -n r`, "copied again", "safe to switch", "equal: 200 keys", "equal: 199 keys")
}

// Each batch of the follower is a transaction across shards, and the slots of a shard are not those of a primary. The follower is killed
// under writes, and a node as well.
func TestE2EARedisClusterMovesIntoShards(t *testing.T) {
	slow.Long(t)
	s := newRedisShell(t, "3")
	s.want(0, withRedis+`
kvctl namespace create s --redis --partition shards:8; address=redis://127.0.0.1:$A
for port in $A $B $S; do server $port --cluster-enabled yes --cluster-port $((port-10)) --cluster-announce-ip 127.0.0.1 --repl-backlog-size 16mb; done
redis-cli --cluster create 127.0.0.1:$A 127.0.0.1:$B 127.0.0.1:$S --cluster-yes >/dev/null
for port in $A $B $S; do within says $port cluster_state:ok cluster info; done
fill() { for i in $(seq 300); do printf '%s\n' "rpush {$i}list $1" "incr n$i" "setex session$i 9000 $1" "zincrby top 1 $i" "hset {$i}a $1 v" "rename {$i}a {$i}b"; done | redis-cli -c -p $A >/dev/null; }
redis-cli -c -p $A eval "for i = 1, 20000 do redis.call('hset', KEYS[1], i, i) end" 1 {h}large; fill before
redis-cli -c -p $A function load $'#!lua name=one\nredis.register_function("one", function() return 1 end)'
kvctl import $address --dry-run -n s
writer() { while [ ! -e stop ]; do fill during; done; }
writer & writing=$!
begin import $address --follow -n s; in_step
redis-cli -c -p $A rename {h}large {h}renamed; redis-cli -p $B flushall; sleep 1
kill -9 $running; wait $running || true
begin import $address --follow -n s; in_step
kvctl dev kill node2; sleep 1; kvctl dev start node2
touch stop; wait $writing; fill after; within kvctl compare $address -n s; end
refused grep 'copied again' run.log
kvctl compare $address -n s

kvctl export --format jsonl -n s > all.jsonl; kvctl namespace create t --redis --partition shards:3; kvctl import all.jsonl -n t; kvctl compare $address -n t
kvctl del n1 -n s; kvctl put extra 1 -n s; refused kvctl compare $address -n s
begin export $address --follow --replace -n s; in_step
kvctl incr later -n s; end; kvctl compare $address -n s`, "safe to switch: namespace s", "equal: 1,202 keys", "2 different", "safe to switch: redis://", "equal: 1,203 keys")
}

// Redis writes each of its encodings, with and without compression and checksum.
func TestE2ESnapshotsOfRedis(t *testing.T) {
	s := newRedisShell(t, "1")
	s.want(0, withRedis+`
server $A --enable-debug-command yes; redis-cli -p $A debug quicklist-packed-threshold 1000
redis-cli -p $A eval "for _, n in ipairs({1, 100, 1500}) do for which, form in ipairs({'%d', '-%d000', '%d0000000000', 'text%d', string.rep('ab', 40) .. '%d', string.rep('x', 5000) .. '%d'}) do
	local key = n .. ':' .. which
	for i = 1, #form > 1000 and 3 or n do
		local word = string.format(form, i)
		redis.call('set', 'string' .. key, word, 'ex', 9000) redis.call('rpush', 'list' .. key, word) redis.call('sadd', 'set' .. key, word)
		redis.call('hset', 'hash' .. key, word, word) redis.call('zadd', 'zset' .. key, i == 2 and 'inf' or i / 7, word)
		redis.call('xadd', 'stream' .. key, i .. '-1', i % 5 == 0 and word or 'field', word)
	end
	redis.call('xgroup', 'create', 'stream' .. key, 'g', 0) redis.call('xreadgroup', 'group', 'g', 'c', 'count', 7, 'streams', 'stream' .. key, '>')
	redis.call('xdel', 'stream' .. key, '2-1') redis.call('select', n % 7)
end end" 0
replies() { for db in 0 1 2; do redis-cli -p $A -n $db --scan | sort | awk '
	/^string/ {print "get", $0} /^list/ {print "lrange", $0, 0, -1} /^set/ {print "sort_ro", $0, "alpha"} /^hash/ {print "hlen", $0; print "hget", $0, "text1"}
	/^zset/ {print "zrange", $0, 0, -1, "withscores"} /^stream/ {print "xrange", $0, "- +"; print "xinfo groups", $0; print "xpending", $0, "g"}' | redis-cli -p $1 -n $db; done | `+withAllDigits+`; }
for setting in 'rdbcompression yes' 'rdbcompression no' 'list-compress-depth 1 rdbcompression yes'; do
	redis-cli -p $A config set $setting; redis-cli -p $A debug reload; redis-cli -p $R flushall
	kvctl import $A/dump.rdb -n r; kvctl compare redis://127.0.0.1:$A -n r
	cmp <(replies $A) <(replies $R)
done
gzip < $A/dump.rdb | kvctl import - -n r
head -c -20 $A/dump.rdb > short.rdb; refused kvctl import short.rdb
cat $A/dump.rdb $A/dump.rdb > long.rdb; refused kvctl import long.rdb
refused kvctl import $A/dump.rdb`, "equal: 108 keys", "ends too early; nothing was stored", "append-only", "which only a namespace with --redis has")
}

// A prepared cluster serves the printed address at once. Its files only get this machine's ports and directories.
func TestE2EAPreparedCluster(t *testing.T) {
	newShell(t).want(0, withRedis+`
kvctl cluster prepare 127.0.0.1 --name localhost | tee prepared.log
sed -i "s/:7400/:$P/" .config/kvasir/contexts.yaml
cd cluster/hosts/127.0.0.1
printf 'listen: 127.0.0.1:7400\nadmin_listen: 127.0.0.1:7401\ngossip_listen: 127.0.0.1:7402\n' >> kvnode.yaml
printf 'listen: 127.0.0.1:7390\nadmin_listen: 127.0.0.1:7391\ngossip_listen: 127.0.0.1:7392\nraft_listen: 127.0.0.1:7393\n' >> kvorch.yaml
for port in $(seq 7390 7407); do sed -i "s/\(:\|port: \)$port\b/\1$((P+port-7400))/g; s/0\.0\.0\.0/127.0.0.1/; s|/etc/kvasir|$PWD|; s|: /var/lib/kvasir|: $HOME|" *.yaml; done
for program in kvorch kvnode; do $program --config $program.yaml 2> $program.log & done
within kvctl put greeting hello; kvctl put greeting hello -n redis; kvctl user whoami
token=$(grep -o 'rediss://:[^@]*' ~/prepared.log | cut -d : -f 3)
REDISCLI_AUTH=$token redis-cli --tls --cacert tls/ca.pem -h localhost -p $R get greeting | sed 's/^/redis /'
curl -sS --cacert tls/ca.pem -H "Authorization: Bearer $token" https://localhost:$((P+5))/v1/kv/default/greeting | sed 's/^/http /'
for url in $((P-9))/targets $((P+1))/metrics; do
	curl -fsS --cacert ~/cluster/prometheus/kvasir-ca.pem -H "Authorization: Bearer $(cat ~/cluster/prometheus/kvasir.token)" https://localhost:$url > scraped
done
grep -q kvasir_node_serving scraped
refused grep 'method=Login' kvnode.log
redis-cli --tls --cacert tls/ca.pem -p $R get greeting; within grep 'method=Login' kvnode.log
refused kvctl --token $token namespace create other`, "admin", "redis hello", "http hello", "NOAUTH", "user app may not")
}
