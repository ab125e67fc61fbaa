#!/bin/sh
# Runs docker-compose, whichever version there is, on the cluster of this directory.
# usage: compose.sh [up|autonomy|down|COMMAND...]
#   up        start it
#   autonomy  start it, or change it to have orchestrators that launch and end nodes
#             With SECURE set, a new cluster has TLS, and checks who may do what.
#             With ENCRYPT set, the processes encrypt their data directories.
#   down      remove it, with the nodes that were launched and all data; asks first on a
#             terminal, unless YES is set
set -e
cd "$(dirname "$0")"
export COMPOSE_PROJECT_NAME="${COMPOSE_PROJECT_NAME:-compose}"
if docker compose version >/dev/null 2>&1; then compose="docker compose"; else compose="docker-compose"; fi
compose="$compose -f docker-compose.yml"
kvctl=../../bin/kvctl

# The certificates of a secure cluster. It stays secure as long as it exists.
export KVASIR_TLS="$PWD/tls/$COMPOSE_PROJECT_NAME"

# secure makes the certificates, unless there are some. The containers run as another user, so they need keys that
# everybody may read. Only the owner of the directory above can reach them on this machine.
secure() {
	if [ ! -e "$KVASIR_TLS/complete" ]; then
		if [ -n "$(docker volume ls -q --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME")" ]; then
			echo "There is a cluster without TLS already. Delete it first, with make compose-down." >&2
			exit 1
		fi
		rm -rf "$KVASIR_TLS"
		$kvctl tls init --dir "$KVASIR_TLS" --cluster "$COMPOSE_PROJECT_NAME" >/dev/null
		for name in orch1 orch2 orch3 node1 node2 node3 node4 node5 report1; do
			$kvctl tls issue node "$name" --host "$name" --dir "$KVASIR_TLS" >/dev/null
		done
		$kvctl tls issue node launched --host "*.${COMPOSE_PROJECT_NAME}_default" --dir "$KVASIR_TLS" >/dev/null
		$kvctl tls issue client admin --dir "$KVASIR_TLS" >/dev/null
		chmod -R a+rX "$KVASIR_TLS/node"
		head -c 32 /dev/urandom | base64 >"$KVASIR_TLS/gossip.key"
		touch "$KVASIR_TLS/complete"
	fi
	KVASIR_GOSSIP_KEY="$(cat "$KVASIR_TLS/gossip.key")"
	export KVASIR_GOSSIP_KEY
}
if [ -e "$KVASIR_TLS/complete" ]; then SECURE=1; fi
case "$1" in up | autonomy) if [ -n "$SECURE" ]; then secure; fi ;; esac
if [ -e "$KVASIR_TLS/complete" ]; then
	secure
	compose="$compose -f secure.yml"
	export KVASIR_TLS_BIND=",$KVASIR_TLS/node/launched:/etc/kvasir/tls:ro"
fi

# The key of an encrypted cluster, which stays encrypted as long as it exists. It is protected like the certificates.
export KVASIR_KEYS="$KVASIR_TLS.encryption"
create_key() {
	mkdir -p "$KVASIR_KEYS"
	chmod 700 tls
	chmod 755 "$KVASIR_KEYS"
	$kvctl encryption key >"$KVASIR_KEYS/new.key"
	chmod 644 "$KVASIR_KEYS/new.key"
	mv "$KVASIR_KEYS/new.key" "$KVASIR_KEYS/encryption.key"
}
case "$1" in up | autonomy) if [ -n "$ENCRYPT" ] && [ ! -e "$KVASIR_KEYS/encryption.key" ]; then create_key; fi ;; esac
if [ -e "$KVASIR_KEYS/encryption.key" ]; then compose="$compose -f encrypted.yml"; fi

# as runs kvctl with a certificate of the cluster: as node/node1, or as client/admin.
as() {
	files="$KVASIR_TLS/$1"
	shift
	$kvctl --endpoints "127.0.0.1:${KVASIR_PORT_1:-7500}" --tls-cert "$files/kvasir.pem" --tls-key "$files/kvasir.key" --tls-ca "$files/ca.pem" "$@"
}

# add_admin adds the first user with the certificate of a node, as nobody else may do that.
add_admin() {
	for _ in $(seq 60); do
		if [ -e "$KVASIR_TLS/admin-added" ]; then return; fi
		as node/node1 user add admin >/dev/null 2>&1 || true # it exists if this was interrupted
		if as node/node1 user grant admin read,write,report,manage,operate -n '*' >/dev/null 2>&1; then touch "$KVASIR_TLS/admin-added"; fi
		sleep 1
	done
	echo "The cluster does not answer yet. Run this command again in a moment." >&2
	exit 1
}

# ready waits until node1 serves, so that the next command of a script finds a cluster.
ready() {
	echo "waiting for the cluster ..."
	for _ in $(seq 30); do
		if $compose exec -T node1 /bin/kvnode health >/dev/null 2>&1; then return 0; fi
		sleep 1
	done
	return 1
}

# say_how says how to use the cluster from this machine. $1 says when.
say_how() {
	endpoint="127.0.0.1:${KVASIR_PORT_1:-7500}"
	if [ -n "$SECURE" ]; then
		add_admin
		cat <<-END

			The cluster answers at $endpoint. It has TLS, and checks who may do what. Choose it as its user admin:
			  bin/kvctl context add $COMPOSE_PROJECT_NAME --endpoints $endpoint,127.0.0.1:${KVASIR_PORT_2:-7510} --tls-cert $KVASIR_TLS/client/admin/kvasir.pem --tls-key $KVASIR_TLS/client/admin/kvasir.key --tls-ca $KVASIR_TLS/ca.pem --use
			and try:
			  bin/kvctl user whoami
			make compose-down stops it and deletes its data.
		END
		return
	fi
	cat <<-END

		The cluster answers at $endpoint$1. Try:
		  bin/kvctl --endpoints $endpoint health
		or choose it once, and leave --endpoints out:
		  bin/kvctl context add $COMPOSE_PROJECT_NAME --endpoints $endpoint,127.0.0.1:${KVASIR_PORT_2:-7510} --use
		  bin/kvctl put greeting hello
		  curl localhost:${KVASIR_HTTP_1:-7505}/v1/kv/default/greeting
		  redis-cli -p ${KVASIR_REDIS_1:-7504} incr visits
		make compose-down stops it and deletes its data.
	END
}

# confirm_down says what is deleted, and asks where somebody can answer.
confirm_down() {
	volumes="$(for label in com.docker.compose.project io.kvasir.cluster; do
		docker volume ls -q --filter "label=$label=$COMPOSE_PROJECT_NAME"
	done | sort -u | wc -l)"
	[ "$volumes" -gt 0 ] || return 0
	echo "This stops the compose cluster \"$COMPOSE_PROJECT_NAME\" and deletes all its data ($volumes volumes)."
	if [ -z "$YES" ] && [ -t 0 ]; then
		printf 'Do you want to delete it? [y/N] '
		read -r answer || answer=""
		case "$answer" in
		y | Y | yes | Yes | YES) ;;
		*)
			echo "Nothing was stopped or deleted."
			exit 0
			;;
		esac
	fi
}

case "$1" in
up)
	$compose up -d
	if ready; then say_how; else say_how " in a moment"; fi
	;;
autonomy)
	DOCKER_GID="${DOCKER_GID:-$(stat -c %g "${DOCKER_SOCKET:-/var/run/docker.sock}")}"
	export DOCKER_GID
	KVASIR_ON_REMOVED=exit $compose -f autonomy.yml up -d
	say_how " in a moment"
	;;
down)
	confirm_down
	# First the orchestrators: they would launch new nodes.
	$compose rm --stop --force orch1 orch2 orch3
	label="label=io.kvasir.cluster=$COMPOSE_PROJECT_NAME"
	docker ps -aq --filter "$label" | xargs -r docker rm --force --volumes >/dev/null
	$compose down --volumes
	docker volume ls -q --filter "$label" | xargs -r docker volume rm >/dev/null
	rm -rf "$KVASIR_TLS" "$KVASIR_KEYS"
	;;
*) exec $compose "$@" ;;
esac
