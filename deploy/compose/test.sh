#!/bin/sh
# Tests the compose cluster, first without and then with a provisioner. Containers are killed and
# deleted. With FULL_SIZE=1 they are also paused, networks are cut, load changes, and TLS is on. After
# each step the cluster must recover by itself. The test is skipped if no Docker engine answers.
set -e
cd "$(dirname "$0")/../.."
if ! docker info >/dev/null 2>&1; then
	echo "test-compose: SKIPPED, no Docker engine answers"
	exit 0
fi
export COMPOSE_PROJECT_NAME="kvasir-test-$$" KVASIR_IMAGE="kvasir:test-$$"
# kvctl gets neither the user's contexts nor their variables. The go command keeps its settings, which lie beside them.
for variable in $(env | sed -n 's/^\(KVCTL_[A-Z_]*\)=.*/\1/p'); do unset "$variable"; done
GOENV="$(go env GOENV)"
export GOENV XDG_CONFIG_HOME="$PWD/bin/no-contexts"
# Other ports than usual, so that the test does not disturb a running cluster.
for i in 1 2 3 4 5 6; do export "KVASIR_PORT_$i=$((7700 + 10 * (i - 1)))" "KVASIR_REDIS_$i=$((7704 + 10 * (i - 1)))" "KVASIR_HTTP_$i=$((7705 + 10 * (i - 1)))"; done
all=127.0.0.1:7700,127.0.0.1:7710,127.0.0.1:7720,127.0.0.1:7730,127.0.0.1:7740
endpoints=$all
main="${COMPOSE_PROJECT_NAME}_default" cut="${COMPOSE_PROJECT_NAME}_cut"
replace_after=5
[ -z "$FULL_SIZE" ] || replace_after=20 # a pause has to be shorter
began=$(date +%s)
rules="$(mktemp)"
. deploy/compose/lib.sh

cleanup() {
	status=$?
	trap - EXIT
	if [ $status -ne 0 ]; then
		compose logs --no-color --tail=8 2>&1 || true
		for show in "capacity explain" "events" "cluster status" "health"; do kvctl $show 2>&1 || true; done
	fi
	docker rm -fv "$COMPOSE_PROJECT_NAME-load" "$COMPOSE_PROJECT_NAME-alone" >/dev/null 2>&1 || true
	docker volume rm "$COMPOSE_PROJECT_NAME-alone" >/dev/null 2>&1 || true
	compose down >/dev/null 2>&1 || status=1
	rm -f "$rules"
	docker network rm "$cut" >/dev/null 2>&1 || true
	docker rmi "$KVASIR_IMAGE" >/dev/null 2>&1 || true
	left="$(docker ps -aq --filter "name=$COMPOSE_PROJECT_NAME"; docker volume ls -q --filter "name=$COMPOSE_PROJECT_NAME"; docker network ls -q --filter "name=$COMPOSE_PROJECT_NAME")"
	if [ -n "$left" ]; then echo "test-compose: left behind:" $left; status=1; fi
	if [ $status -eq 0 ]; then step "passed"; else echo "test-compose: FAILED in the step: $last_step"; fi
	exit $status
}

# Without settings, the image runs a node that is ready for use, and continues with its volume. It serves its published port only if it
# is told to be insecure.
alone() {
	step "running the image by itself"
	name="$COMPOSE_PROJECT_NAME-alone"
	run_alone() { docker run -d --name "$name" -p 127.0.0.1:7760:7400 -v "$name:/data" "$@" "$KVASIR_IMAGE" >/dev/null; }
	run_alone
	within 60 docker exec "$name" kvctl put greeting inside
	bin/kvctl --endpoints 127.0.0.1:7760 get greeting 2>&1 | grep -q KVNODE_INSECURE=on || fail "a client outside the container is not told about the setting"
	docker stop "$name" >/dev/null
	docker rm "$name" >/dev/null
	run_alone -e KVNODE_INSECURE=on
	within 60 bin/kvctl --endpoints 127.0.0.1:7760 put greeting hello
	label() { docker inspect -f "{{index .Config.Labels \"org.opencontainers.image.$1\"}}" "$name"; }
	expect Kvasir label title
	if [ -d .git ]; then # Go reads both from there
		expect "$(docker exec "$name" kvctl version | cut -d ' ' -f 2)" label version
		expect "$(git rev-parse HEAD)" label revision
	fi
	docker cp "$name:/usr/share/kvasir/modules.cdx.json" - | grep -aq 'pkg:golang/github.com/cockroachdb/pebble' || fail "the image lacks the list of its modules"
	within 60 gives healthy docker inspect -f '{{.State.Health.Status}}' "$name"
	docker restart "$name" >/dev/null
	within 60 gives hello bin/kvctl --endpoints 127.0.0.1:7760 get greeting
	docker stop "$name" >/dev/null
	expect 0 docker inspect -f '{{.State.ExitCode}}' "$name"
	docker rm "$name" >/dev/null
	run_alone -e KVNODE_INSECURE=on
	within 60 gives hello bin/kvctl --endpoints 127.0.0.1:7760 get greeting
	docker rm -f "$name" >/dev/null
	docker volume rm "$name" >/dev/null
}

plain() {
	step "starting 3 orchestrators, 5 nodes and a reporting node"
	compose up
	within 120 healthy
	step "put and get through node1's port"
	kvctl_at 7700 put greeting hello
	expect hello kvctl_at 7700 get greeting
	expect hello kvctl get greeting -r all
	kvctl put greeting hello -n redis >/dev/null
	# \$5 and hello: what a client of Redis gets, without one
	expect "\$5 hello" sh -c "printf 'get greeting\\r\\nquit\\r\\n' | timeout 10 bash -c 'exec 3<>/dev/tcp/127.0.0.1/7704; cat >&3; head -2 <&3' | tr -d '\\r' | xargs"
	if command -v curl >/dev/null; then expect hello curl -sS --noproxy "*" localhost:7705/v1/kv/default/greeting; fi
	step "answering no to make compose-down"
	echo n | script -qec "make --no-print-directory compose-down" /dev/null >/dev/null || fail "make compose-down fails after the answer no"
	expect hello kvctl get greeting
	step "a report, with the reporting node's container killed in between"
	change namespace set default --reporting degrade
	within 60 counts 1
	docker kill "$(container report1)" >/dev/null
	kvctl put meanwhile written >/dev/null
	if kvctl --timeout 5s report count >/dev/null 2>&1; then fail "a report was answered without a reporting node"; fi
	docker start "$(container report1)" >/dev/null
	within 60 counts 2
	change namespace set default --reporting off
	step "restarting every process, through node1's port"
	kvctl_at 7700 cluster roll
	step "killing node2's container"
	docker kill "$(container node2)" >/dev/null
	expect hello kvctl_at 7700 get greeting
	kvctl put greeting again
	expect again kvctl get greeting
	step "waiting for the containers' own health checks"
	within 60 container_healthy orch1
	within 60 container_healthy node1
	expect 65532:65532 docker inspect -f '{{.Config.User}}' "$(container node1)"
	if docker inspect -f '{{json .Mounts}}' "$(container orch1)" | grep -q docker.sock; then fail "the plain cluster has the engine's socket"; fi
	docker start "$(container node2)" >/dev/null
	within 60 healthy
}

autonomy() {
	step "restarting the orchestrators, with a provisioner"
	compose autonomy
	within 90 orchestrators_up 3
	expect 65532:65532 docker inspect -f '{{.Config.User}}' "$(container orch1)"
	cat >"$rules" <<-RULES
		replace_after: ${replace_after}s
		auto_scaling_group:
		  min_capacity: 5
		  max_capacity: 6
		  target_cpu_utilization: off
		  target_operations: 20
		  scale_up_cooldown: 5s
		  scale_down_cooldown: 5s
	RULES
	change config set -f "$rules"
	within 60 whole 5
}

paused_for_a_moment() {
	before="$(members)"
	step "pausing node4 for less than replace_after"
	docker pause "$(container node4)" >/dev/null
	within 60 holds 'node4 is down'
	docker unpause "$(container node4)" >/dev/null
	within 60 unchanged
}

partition() {
	lead="$(leader)"
	[ -n "$lead" ] || fail "no orchestrator leads"
	before="$(members)" from="$(since_number)"
	step "cutting off zone z2, node2 and node5, with $lead, which leads"
	docker network create "$cut" >/dev/null
	for s in node2 node5 "$lead"; do move "$s" "$main" "$cut"; done
	endpoints=127.0.0.1:7700,127.0.0.1:7720,127.0.0.1:7730 # node1, node3, node4
	within 90 holds '2 of 5 nodes are unhealthy.*no node is replaced'
	step "the majority goes on for longer than replace_after"
	until_at=$(($(date +%s) + replace_after + 10)) i=0
	while [ "$(date +%s)" -lt $until_at ]; do
		i=$((i + 1))
		kvctl put "cut-$i" "$i" >/dev/null
		expect "$i" kvctl get "cut-$i"
		sleep 0.2
	done
	if bin/kvctl --endpoints 127.0.0.1:7710 --timeout 3s put minority alone >/dev/null 2>&1; then fail "the minority took a write at a quorum"; fi
	holds '2 of 5 nodes are unhealthy' || fail "nothing says that nothing is replaced"
	step "$i writes and reads; healing"
	for s in node5 "$lead" node2; do move "$s" "$cut" "$main"; done
	docker network rm "$cut" >/dev/null
	within 120 unchanged
	endpoints=$all
	within 60 orchestrators_up 3
	within 60 unchanged
	# The others reach node2 again a moment before it reaches all of them.
	within 10 gives "$i" bin/kvctl --endpoints 127.0.0.1:7710 get "cut-$i" -r all
	events_since "$from"
	if events_since "$from" | grep -qE 'to be launched|takes the place|take over'; then fail "a node was replaced"; fi
}

scaling() {
	from="$(since_number)"
	step "raising the load: above 20 operations a second and node"
	load 120s 8
	within 120 whole 6
	step "6 nodes; dropping the load"
	end_load
	within 300 whole 5
	events_since "$from"
	[ "$(events_since "$from" | grep -c 'to be launched, for 6 nodes')" -eq 1 ] || fail "it did not scale up once, to 6 nodes"
	noted 'as fewer nodes are enough' || fail "it did not scale down by load"
	expect again kvctl get greeting
}

# A node is lost, and another one replaces it without a command.
replaced() { # replaced NODE COMMAND...
	lost="$1"; shift
	from="$(since_number)"
	change config set auto_scaling_group.max_capacity 5 # this is not about load
	step "$* $lost, under load"
	load 180s 2
	within 30 running_load
	"$@" "$(container "$lost")" >/dev/null
	within 180 noted "$lost has ended"
	within 60 whole 5
	end_load
	gone "$lost" || fail "$lost has left a container or a volume"
	events_since "$from"
	step "replaced: $(members)"
}
running_load() { [ "$(kvctl cluster status | awk '$1 ~ /^node/ && $NF ~ /^[0-9,.]+$/ && $NF > 1' | wc -l)" -ge 1 ]; }
others() { kvctl node ls | awk '$1 ~ /^node/ && $1 != "node1" {print $1}'; } # node1's port is used
delete() { docker rm -f "$1" && docker volume rm "${COMPOSE_PROJECT_NAME}_$lost"; }

# With certificates, users and rights, also for a node that is launched.
secure() {
	step "starting a cluster with SECURE=1, ENCRYPT=1 and a provisioner"
	compose down >/dev/null 2>&1
	export SECURE=1 ENCRYPT=1
	compose autonomy >/dev/null
	tls="deploy/compose/tls/$COMPOSE_PROJECT_NAME"
	identify() { identity="--tls-cert $tls/client/$1/kvasir.pem --tls-key $tls/client/$1/kvasir.key --tls-ca $tls/ca.pem"; }
	identify admin
	within 120 healthy
	kvctl put greeting hello >/dev/null
	step "a user without rights"
	bin/kvctl tls issue client eve --dir "$tls" >/dev/null
	kvctl user add eve >/dev/null
	identify eve
	code=0
	kvctl get greeting 2>/dev/null || code=$?
	[ $code -eq 6 ] || fail "a user without rights reads: exit code $code"
	identify admin
	kvctl user grant eve read >/dev/null
	identify eve
	expect hello kvctl get greeting
	identify admin
	step "launching a sixth node"
	change config set auto_scaling_group.min_capacity 6 auto_scaling_group.max_capacity 6
	within 180 whole 6
	step "rotating the keys, also of that node"
	[ "$(kvctl encryption rotate | grep -c '^node')" -eq 6 ] || fail "not all nodes have a key"
	step "restarting it, without SECURE and ENCRYPT"
	unset SECURE ENCRYPT
	compose stop >/dev/null 2>&1
	compose autonomy >/dev/null
	within 120 gives hello kvctl get greeting
}

trap cleanup EXIT
trap 'exit 1' INT TERM
make --no-print-directory build
deploy/docker/build.sh "$KVASIR_IMAGE"
alone
plain
autonomy
if [ -n "$FULL_SIZE" ]; then
	paused_for_a_moment
	partition
	scaling
fi
replaced "$(others | head -1)" delete
expect again kvctl get greeting
if [ -n "$FULL_SIZE" ]; then
	replaced "$(others | tail -1)" docker pause # the one that was launched just now
	expect again kvctl get greeting
	secure
fi
