package e2e

import (
	"net"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// TestCollectionsAsAnOperator carries all types from a Redis into a cluster, through a file, and through backups under load.
func TestCollectionsAsAnOperator(t *testing.T) {
	t.Parallel()
	host, port, _ := net.SplitHostPort(resp.StartRedis(t))
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	runPage(t, bin, "host="+host+" port="+port+`
says() { local text=$1; shift; { "$@" 2>&1 || true; } | tee said | grep -q -- "$text" || { cat said; false; }; }
content() {
	for command in 'lrange list 0 -1' 'zrange zset 0 -1 withscores' 'xrange stream - +' 'xinfo groups stream' 'xpending stream g' 'xlen empty' \
		'type empty' 'get text' 'expiretime hash'; do redis-cli "$@" $command; done | `+withAllDigits+` | cksum
	{ redis-cli "$@" hgetall hash; redis-cli "$@" smembers '{a}set'; } | LC_ALL=C sort | cksum
}
redis-cli -h $host -p $port eval "
	for i = 1, 10050 do redis.call('rpush', 'list', i) redis.call('xadd', 'stream', i, 'n', i) end
	for i = 1, 1500 do redis.call('hset', 'hash', i, '\\255'..i) redis.call('sadd', '{a}set', 'm'..i) redis.call('zadd', 'zset', i / 7, i) end
	redis.call('xgroup', 'create', 'stream', 'g', 0) redis.call('xreadgroup', 'group', 'g', 'ann', 'count', 3, 'streams', 'stream', '>')
	redis.call('xadd', 'empty', 'maxlen', 0, 5, 'f', 'v') redis.call('set', 'text', '(list of 3)') redis.call('pexpireat', 'hash', 4000000000400)" 0
want=$(content -h $host -p $port)
kvctl dev --nodes 1 --detach
kvctl namespace create 1 --redis
kvctl namespace create 2 --redis --partition tag --feed off
says 'set default --redis' kvctl import redis://$host:$port
kvctl import redis://$host:$port -n 1
[ "$(content -p 7404 -n 1)" = "$want" ]
[ "$(kvctl get -n 1 list)" = "$(seq 10050)" ]
curl -s 'http://127.0.0.1:7401/record?namespace=1&key=list' >page.html
grep -q 'list of 10050' page.html
grep -qx 1234 page.html
says 'needs --format jsonl' kvctl export -n 1
kvctl export -n 1 --format jsonl | kvctl import - -n 2
printf '{"key":"zset","type":"zset",%s}\n' '"members":[["a","high"]]' '"continued":true,"members":[["b",1]]' >bad.jsonl
says '2 refused' kvctl import bad.jsonl -n 2
kvctl ttl -n 2 hash
[ "$(content -p 7404 -n 2)" = "$want" ]

mkdir mnt
kvctl backup create /mnt/backups -n 2
kvctl backup restore /mnt/backups -n 2 --as 3 --partition none
[ "$(content -p 7404 -n 3)" = "$want" ]
kvctl backup restore /mnt/backups -n 2 --as 4 --prefix li
[ "$(kvctl scan -n 4 --keys-only) $(kvctl get -n 4 list)" = "list $(seq 10050)" ]
says 'has a collection' kvctl backup restore /mnt/backups -n 2 --as plain --partition key

rotate() { timeout 200 redis-benchmark -p 7404 --dbnum $1 -c 2 -P 8 -l rpoplpush list list >/dev/null 2>&1 & }
rotate 2
kvctl backup create /mnt/backups -n 2 --rate 200KiB # it turns the feed on
kill $!
kvctl backup restore /mnt/backups -n 2 --as 6
[ "$(kvctl get -n 6 list | sort -n)" = "$(seq 10050)" ]
rotate 1
kvctl backup create /mnt/backups -n 1
kill $!
kvctl backup restore /mnt/backups -n 1 --as 5 --partition tag
[ "$(kvctl get -n 5 list | sort -n)" = "$(seq 10050)" ]
`)
}
