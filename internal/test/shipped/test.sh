#!/bin/sh
# Builds the debs and the image, and runs the tests of this package with them.
# usage: internal/test/shipped/test.sh [-run X]
set -e
cd "$(dirname "$0")/../../.."
if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
	echo "test-shipped: SKIPPED, it needs root on Debian"
	exit 0
fi
missing=
command -v systemd-analyze >/dev/null || missing=systemd
command -v scmp_sys_resolver >/dev/null || missing="$missing seccomp"
# The index of packages is also the data of the tests.
if [ -n "$missing" ] || [ -z "$(apt-cache pkgnames hello)" ]; then apt-get update >/dev/null; fi
# shellcheck disable=SC2086 # a list
[ -z "$missing" ] || DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $missing >/dev/null

work="$(mktemp -d)" image=
trap 'rm -rf "$work"; [ -z "$image" ] || docker rmi "$image" >/dev/null' EXIT
deploy/packages/build.sh "$work"
if [ "$2" != ^TestUnits ] && docker info >/dev/null 2>&1; then
	deploy/docker/build.sh "kvasir:shipped-$$"
	image="kvasir:shipped-$$"
fi
KVASIR_DEBS="$(echo "$work"/*.deb)" KVASIR_IMAGE="$image" go test -tags pebblegozstd -count=1 -timeout 40m -v ./internal/test/shipped "$@"
