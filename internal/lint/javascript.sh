#!/bin/sh
# Checks the project's JavaScript with eslint, and its types with tsc. Root installs Debian's packages where they are missing.
set -e
cd "$(dirname "$0")/../.."
if ! command -v eslint >/dev/null || ! command -v tsc >/dev/null; then
	if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
		echo "lint: SKIPPED the JavaScript; install eslint and tsc (Debian: eslint node-typescript)"
		exit 0
	fi
	echo "installing eslint and tsc ..."
	apt-get update >/dev/null
	DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends eslint node-typescript >/dev/null
fi
export NODE_PATH=/usr/share/nodejs # a node that is not Debian's does not look there
set -- internal/cli/web/static/*.js
eslint --no-eslintrc --config internal/lint/eslint.json --format unix "$@"
tsc --allowJs --checkJs --noEmit --strict --target es2020 --lib es2020,dom,dom.iterable --typeRoots none --skipLibCheck "$@"
