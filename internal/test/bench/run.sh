#!/bin/sh
# Runs a measurement for make bench, which passes GO, TAGS, BIN and the options in the environment.
# usage: internal/test/bench/run.sh NAME
set -e
name=$1 result="bench-$1" bench=internal/test/bench pictures=docs/reference/pictures
export KVASIR_BIN="$BIN"

list() {
	cat <<'END'
make bench NAME=...   measures, and writes the tables to docs/internals/measured/. DIR=on-a-disk is for the first seventeen.
  peers        Kvasir against etcd, NATS, Olric, Redis and a minimal system
               SYSTEMS=a,b WORKLOADS=a,c ROUNDS=3 RECORDS= THREADS=64,16,256 VALUES=1024,100,16384 DURATION=10s JSON=file
  large        data that is larger than memory, beside PostgreSQL and etcd; needs root
               RECORDS=5000000 VALUES=1024 MEMORY=512 BLOBS=0 DURATION=10s SYSTEMS=a,b PARTS=a,b (convert only if it is named)
  partitions   scans, transactions and scripts within partitions beside etcd, and a large partition
               PARTS=scans,transactions,scripts,before,large ROWS=10000000 ROUNDS=3 DURATION=3s BEFORE=other-bin
  collections  small and large collections with redis-benchmark, beside a Redis that syncs
               MEMBERS=1000000 JOBS=10000000 ROUNDS=3
  rounds       linearizable requests beside Redis and etcd, on loopback and with 1 ms between replicas
               PARTS=redis,wait,etcd,before BEFORE=other-bin ROUNDS=3
  valkey       five writes beside a Valkey that has them on two disks, on loopback and with 1 ms between replicas, and bulk work; root fetches it
               PARTS=writes,distant,bulk BEFORE=other-bin ROUNDS=3 DURATION=2s
  localreads   linearizable and local reads beside Redis, on loopback and with 1 ms between replicas; ROUNDS=3
  transfers    sixteen payers and one merchant, with and without a check of the balance, beside etcd and PostgreSQL; needs root
               ROUNDS=5 DURATION=5s
  neighbours   a quiet queue beside a busy namespace, and gets and puts of one namespace beside another version
               PARTS=threads,values,scripts,import,scans,exports,before BEFORE=other-bin ROUNDS=3 DURATION=8s
  slowdisk     writers while the syncs of one node are slow, beside etcd with a slow leader; needs the right to attach strace
               DURATION=8s
  backlog      each command on 1,000,000 members and on 200 MB, with its reply compared to that of Redis; needs root
               MEMBERS=1000000 MEMORY=2048 PARTS=small,large
  regions      quorums over three regions, and a link between two clusters
               PARTS=quorums,link,before BEFORE=other-bin ROUNDS=9 DURATION=20s
  nodes        throughput against the number of nodes, each with a tenth of a core; needs root
               NODES=3,4,5,7,10,12 PARTS=new,grown,separate,before BEFORE=other-bin DURATION=10s CLIENTS=one,many,redis,http
  shards       one Redis namespace on more and more nodes, beside one partition and a Redis Cluster, and the CPU that shards cost; needs root
               NODES=3,6,12 PARTS=cost,shards,one,redis DURATION=10s
  loads        an import beyond memory, the first gets after a load and a restart, and loads of twelve nodes; needs root
               PARTS=import,cold,twelve BEFORE=other-bin RECORDS=5000000 VALUES=1024 MEMORY=512 CACHED=1000000 LATER=2m
  queues       the jobs that six programs lose while servers fail, with Kvasir and with Sentinel, and their backlogs; root fetches them
               JOBS=10000 BACKLOG=100000 (0 leaves either out) SYSTEMS=kvasir,redis
  feed         what feeds and watches cost, the delay of a change beside etcd, and a consumer that comes back
               PARTS=puts,watches,latency,return DURATION=4s ROUNDS=3 WATCHES=1000 CHANGES=1000000 AWAY=1h
  snapshots    the cost of a write, ordered changes and the time to take a snapshot, beside another version
               BEFORE=other-bin; with RECORDS=1000000, scans instead
  follow       a follower of Redis: its copy, its lag under writes, its end and its memory; KEYS=1000000 RATE=10000 DURATION=60
  console      what the console costs idle processes, while nobody looks and with all pages open; DURATION=30s
  floors       what operations are made of, alone, and how far above that Kvasir is; DURATION=2s
  redis        the port for clients of Redis with redis-benchmark, beside a Redis with two replicas; DURATION=3s
  allkeys      DBSIZE, INFO, RANDOMKEY, SCAN and FLUSHDB beside Redis, also after deletions and the loss of a node; KEYS=10000000
  doors        gets and puts by gRPC, the protocol of Redis and HTTP; DURATION=2s
  encryption   the CPU time of gets and puts with and without encryption at rest; DURATION=2s
  size         idle nodes, three nodes against nine, and many keys against few; DURATION=10s
  scale        what grows with nodes: plans, topologies, links, the control plane with hundreds of simulated nodes
  namespaces   what idle namespaces cost three nodes and an orchestrator; NAMESPACES=10000
  quorum       what callers wait for by quorum, two of five replicas far, and by read repair
               DURATION=4s ROUNDS=3 DELAY=20ms JSON=file
END
}

# peers builds bench-peers and the servers in $servers, and runs it. The first argument lists the options that become flags.
peers() {
	options=$1
	shift
	for option in $options DIR; do
		value=$(printenv "$option") || continue
		[ -z "$value" ] || set -- "$@" "-$(echo "$option" | tr '[:upper:]' '[:lower:]')" "$value"
	done
	echo "building into $BIN/peers/ (the first time this takes a few minutes) ..."
	for program in bench-peers=. $servers; do
		"$GO" -C $bench/peers build -o "$BIN/peers/${program%%=*}" "${program#*=}"
	done
	sh $bench/measured.sh "$result" "$BIN/peers/bench-peers" "$@"
}

# tests runs the tests with a pattern in a package.
tests() { sh $bench/measured.sh "$result" "$GO" test -tags "$TAGS" -count=1 -timeout 4h -v -run "^($1)\$" "./${2:-$bench}"; }

servers=etcd=go.etcd.io/etcd/server/v3
case $name in
peers)
	servers="$servers nats-server=github.com/nats-io/nats-server/v2 olricd=github.com/buraksezer/olric/cmd/olricd"
	"$GO" -C $bench/peers vet ./...
	peers "SYSTEMS WORKLOADS ROUNDS RECORDS THREADS VALUES DURATION JSON" ;;
large)
	size="${RECORDS:-5000000}x${VALUES:-1024}${BLOBS:+-blobs}"
	result="$result-$size"
	ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || internal/test/install.sh postgresql
	peers "RECORDS VALUES MEMORY BLOBS DURATION SYSTEMS PARTS" large -pictures "$pictures/large-$size" ;;
partitions) peers "PARTS ROWS ROUNDS DURATION BEFORE" partitions -picture $pictures/partitions.png ;;
collections) servers='' peers "MEMBERS JOBS ROUNDS" collections -picture $pictures/collections.png ;;
rounds) internal/test/install.sh redis-server redis-tools && peers "PARTS BEFORE ROUNDS" rounds -picture $pictures/rounds.png ;;
valkey)
	[ -x "$BIN/servers/valkey/valkey-server" ] || internal/gateway/redis/testdata/servers.sh "$BIN/servers"
	servers='' peers "PARTS BEFORE ROUNDS DURATION" valkey -picture $pictures/valkey.png -server "$BIN/servers/valkey/valkey-server" ;;
localreads) internal/test/install.sh redis-server redis-tools && servers='' peers ROUNDS localreads ;;
transfers)
	ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || internal/test/install.sh postgresql
	peers "ROUNDS DURATION" transfers ;;
neighbours) internal/test/install.sh redis-tools && servers='' peers "PARTS BEFORE ROUNDS DURATION" neighbours -picture $pictures/neighbours.png ;;
slowdisk) internal/test/install.sh strace && peers DURATION slowdisk ;;
backlog) internal/test/install.sh redis-server && servers='' peers "MEMBERS MEMORY PARTS" backlog ;;
regions) servers='' peers "PARTS ROUNDS DURATION BEFORE" regions -picture $pictures/regions.png ;;
nodes) servers='' peers "NODES PARTS CLIENTS BEFORE DURATION" nodes -picture $pictures/nodes.png ;;
shards) internal/test/install.sh redis-server redis-tools && servers='' peers "NODES PARTS DURATION" shards -picture $pictures/shards.png ;;
loads) servers='' peers "PARTS BEFORE RECORDS VALUES MEMORY CACHED LATER" loads ;;
queues)
	internal/test/install.sh redis-server python3-celery python3-rq python3-channels-redis ruby-sidekiq php-cli php-redis \
		php-illuminate-queue php-illuminate-redis php-illuminate-events
	servers=''
	[ "$JOBS" = 0 ] || peers "JOBS SYSTEMS" queues -backlog 0
	result="$result-${BACKLOG:-100000}"
	[ "$BACKLOG" = 0 ] || peers BACKLOG queues -jobs 0 ;;
feed) peers "PARTS DURATION ROUNDS WATCHES CHANGES AWAY" feed ;;
follow) internal/test/install.sh redis-server redis-tools && sh $bench/measured.sh "$result" $bench/follow.sh ;;
console) KVASIR_CONSOLE_COST=${DURATION:-30s} tests TestCost internal/console ;;
floors)
	KVASIR_FLOORS=${DURATION:-2s} tests TestFloors
	KVASIR_MOVE_MIB=128 "$GO" test -tags "$TAGS" -count=1 -timeout 30m -v -run '^TestMoveRate$' ./internal/node/handoff ;;
redis) KVASIR_REDIS_BENCH=${DURATION:-3s} tests TestRedis ;;
allkeys) internal/test/install.sh redis-server && KVASIR_KEYS=${KEYS:-10000000} tests TestAllKeys ;;
doors) KVASIR_DOORS=${DURATION:-2s} tests TestDoors ;;
snapshots)
	result="$result${RECORDS:+-$RECORDS}"
	KVASIR_BEFORE=${BEFORE:?the directory with the programs to compare with} KVASIR_RECORDS=${RECORDS:-0} tests TestSnapshots ;;
encryption) KVASIR_ENCRYPTION=${DURATION:-2s} tests TestEncryption ;;
size) KVASIR_SIZE=${DURATION:-10s} tests TestSize ;;
scale) KVASIR_SCALE=1 tests 'TestScale|TestControlPlane' ;;
namespaces) KVASIR_NAMESPACES=${NAMESPACES:-10000} tests TestNamespaces ;;
quorum)
	KVASIR_QUORUM=${DURATION:-4s} KVASIR_QUORUM_ROUNDS=$ROUNDS KVASIR_QUORUM_DELAY=$DELAY KVASIR_QUORUM_PICTURES=$PWD/$pictures \
		KVASIR_QUORUM_JSON=${JSON:+$(realpath -m "$JSON")} tests TestQuorum $bench/quorum ;;
'') list ;;
*) list && echo "there is no measurement $name" >&2 && exit 2 ;;
esac
