#!/bin/sh
# Builds what a release offers: archives for Linux and macOS, deb and rpm, the chart, the clients, and their checksums.
# usage: deploy/release/build.sh DIRECTORY
# VERSION replaces that of the programs in the names of files. PLATFORMS chooses among those below. For tests, PROGRAMS is a directory with
# programs that are built already.
set -e
mkdir -p "$1"
out="$(cd "$1" && pwd)"
cd "$(dirname "$0")/../.."
[ -z "$(ls -A "$out")" ] || { echo "release: $out is not empty" >&2; exit 1; }
for tool in python3 tar gzip; do command -v $tool >/dev/null || { echo "release: install $tool" >&2; exit 1; }; done
stage="$(mktemp -d)"
trap 'rm -rf "$stage"' EXIT
umask 022

build() { # OS/ARCH, into a directory of that name
	[ ! -d "$stage/$1" ] || return 0
	mkdir -p "$stage/$1"
	[ -z "$PROGRAMS" ] || { cp "$PROGRAMS"/kvnode "$PROGRAMS"/kvorch "$PROGRAMS"/kvctl "$stage/$1" && return; }
	echo "building for $1 ..."
	CGO_ENABLED=0 GOOS="${1%/*}" GOARCH="${1#*/}" go build -buildvcs=auto -trimpath -tags pebblegozstd -ldflags '-s -w' -o "$stage/$1/" ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl
}
pack() { # the file, the directory that has the content, and the one name in that
	tar -C "$2" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$(git log -1 --format=%ct)" -cf "$stage/tar" "$3"
	gzip -n < "$stage/tar" > "$out/$1"
}

here="$(go env GOOS)/$(go env GOARCH)"
build "$here"
version="${VERSION:-$("$stage/$here/kvctl" version | cut -d ' ' -f 2 | sed 's/^v//')}"
for platform in ${PLATFORMS:-linux/amd64 linux/arm64 darwin/amd64 darwin/arm64}; do
	build "$platform"
	name="kvasir_${version}_${platform%/*}_${platform#*/}"
	mkdir "$stage/$name"
	cp -r "$stage/$platform"/* README.md docs deploy/prometheus/alerts.yml "$stage/$name"
	cp deploy/grafana/kvasir.json "$stage/$name/dashboard.json"
	if [ "${platform%/*}" = linux ]; then
		cp -r deploy/systemd "$stage/$name"
		deploy/packages/build.sh "$out" "${platform#*/}" >/dev/null # it finds the programs in Go's cache
	fi
	pack "$name.tar.gz" "$stage" "$name"
done

pack "kvasir-chart-$(sed -n 's/^version: //p' deploy/helm/kvasir/Chart.yaml).tgz" deploy/helm kvasir
(cd client/python && python3 -B -c 'import sys, build_backend as b; b.build_wheel(sys.argv[1]); b.build_sdist(sys.argv[1])' "$out")
mkdir "$stage/package" # as npm pack names it
(cd client/javascript && cp package.json README.md kvasir.mjs kvasir.d.mts "$stage/package")
pack "kvasirdb-$(sed -n 's/^  "version": "\(.*\)",/\1/p' client/javascript/package.json).tgz" "$stage" package
cp client/java/Kvasir.java "$out"

(cd "$out" && sha256sum -- * > "$stage/sums" && mv "$stage/sums" SHA256SUMS && ls)
grep -i '\blicence\b' README.md
