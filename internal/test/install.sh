#!/bin/sh
# Installs those of some Debian packages that are missing, and starts none of their servers.
# usage: internal/test/install.sh PACKAGE...
set -e
missing=
for package in "$@"; do
	dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || missing="$missing $package"
done
[ -n "$missing" ] || exit 0
if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
	echo "these packages of Debian are missing; install them, or run this as root:$missing" >&2
	exit 1
fi
echo "installing$missing ..."
apt-get update >/dev/null
# shellcheck disable=SC2086 # a list
RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $missing >/dev/null
