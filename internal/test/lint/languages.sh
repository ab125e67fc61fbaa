#!/bin/sh
# Checks the project's JavaScript, Python, Java, Ruby and PHP with their linters and type checkers. Root installs Debian's packages where
# they are missing; the tests of the clients and of the packages need them, too.
set -e
cd "$(dirname "$0")/../../.."
for tool in eslint:eslint tsc:node-typescript flake8:flake8 mypy:mypy javac:default-jdk-headless rubocop:rubocop phpcs:php-codesniffer curl:curl jq:jq rpm:rpm; do
	command -v "${tool%:*}" >/dev/null || missing="$missing ${tool#*:}"
done
if [ -n "$missing" ]; then
	if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
		echo "lint: SKIPPED JavaScript, Python and Java; install (Debian's names):$missing"
		exit 0
	fi
	# shellcheck disable=SC2086 # a list
	internal/test/install.sh $missing
fi
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

export NODE_PATH=/usr/share/nodejs # a node that is not Debian's does not look there
eslint --no-eslintrc --config internal/test/lint/eslint.json --format unix internal/console/static/*.js client/javascript/*.mjs
tsc --allowJs --checkJs --strict --target es2020 --lib es2020,dom,dom.iterable --typeRoots none --skipLibCheck \
	--declaration --emitDeclarationOnly --rootDir . --outDir "$out" internal/console/static/*.js client/javascript/kvasir.mjs
if ! cmp -s "$out/client/javascript/kvasir.d.mts" client/javascript/kvasir.d.mts; then
	cp "$out/client/javascript/kvasir.d.mts" client/javascript/
	echo "lint: client/javascript/kvasir.d.mts did not match kvasir.mjs, and was written again: commit it"
	exit 1
fi

jobs=internal/test/bench/peers/testdata
sentinel=internal/test/sentinelmode/testdata
cluster=internal/test/clustermode/testdata
rubocop --cache false --disable-pending-cops --format emacs $jobs/*.rb $sentinel/*.rb
phpcs --standard=PSR12 $jobs/*.php $sentinel/*.php $cluster/*.php

flake8 --max-line-length 150 client/python internal/gateway/httpkv/testdata $jobs/*.py $sentinel/*.py $cluster/*.py
mypy --strict --python-version 3.9 --cache-dir /dev/null --no-error-summary client/python internal/gateway/httpkv/testdata

javac -Xlint:all -Werror --release 17 -J-XX:TieredStopAtLevel=1 -d "$out" client/java/*.java
