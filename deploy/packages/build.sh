#!/bin/sh
# Builds the packages kvasir and kvasir-cli, as deb and rpm.
# usage: deploy/packages/build.sh DIRECTORY [ARCH]
# VERSION replaces that of the programs. For tests, PROGRAMS is a directory with programs that are built already.
set -e
mkdir -p "$1"
out="$(cd "$1" && pwd)"
cd "$(dirname "$0")/../.."
export ARCH="${2:-$(go env GOARCH)}"
stage="$(mktemp -d)"
trap 'rm -rf "$stage"' EXIT
umask 022

build() { CGO_ENABLED=0 go build -buildvcs=auto -trimpath -tags pebblegozstd -ldflags '-s -w' -o "$1/" ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl; }
here="$stage/bin" # programs that run on this machine, for their help texts
if [ -n "$PROGRAMS" ]; then
	cp -r "$PROGRAMS" "$stage/bin"
else
	echo "building static binaries ..."
	(export GOOS=linux GOARCH="$ARCH" && build "$stage/bin")
	[ "linux/$ARCH" = "$(go env GOOS)/$(go env GOARCH)" ] || { here="$stage/here" && build "$here"; }
fi
deploy/packages/nfpm.sh

cp -r deploy/packages/scripts deploy/packages/*.conf deploy/packages/*.yaml "$stage"
cp deploy/prometheus/alerts.yml "$stage"
cp deploy/grafana/kvasir.json "$stage/dashboard.json"
[ -z "$PROGRAMS" ] || echo "deb: {compression: none}" | tee -a "$stage/kvasir.yaml" >> "$stage/kvasir-cli.yaml"
mkdir "$stage/units" "$stage/man"
for file in deploy/systemd/*; do sed 's|/usr/local/bin/|/usr/bin/|' "$file" > "$stage/units/${file##*/}"; done
for shell in bash fish zsh; do "$here/kvctl" completion $shell > "$stage/completion.$shell"; done
go run -tags pebblegozstd -ldflags=-w ./deploy/packages/manual "$stage/man" "$here/kvnode" "$here/kvorch"
gzip -9n "$stage"/man/*
grep -i '\blicence\b' README.md | fold -s -w 79 > "$stage/copyright"

# v0.0.0-20261226111537-4ff9af44c7bc becomes 0.0.0~20261226111537.4ff9af44c7bc, which comes before 0.0.0 for dpkg and rpm.
VERSION="${VERSION:-$("$here/kvctl" version | cut -d ' ' -f 2 | sed 's/^v//; s/^devel$/0~devel/; s/-/~/; s/-/./g')}"
export VERSION
nfpm="$PWD/bin/tools/nfpm"
cd "$stage"
for package in kvasir kvasir-cli; do
	for format in deb rpm; do "$nfpm" package --config $package.yaml --packager $format --target "$out" | tail -n 1; done
done
