#!/bin/sh
# Unpacks the source of Debian's package redis into an empty directory, without changing the settings of apt.
set -e
cd "$1"
mkdir -p apt/lists/partial apt/parts
cat /etc/apt/sources.list.d/debian.sources 2>/dev/null | sed 's/^Types: deb$/Types: deb-src/' >apt/parts/debian.sources
cat /etc/apt/sources.list 2>/dev/null | sed 's/^deb /deb-src /' >apt/sources.list
set -- -qq -o Dir::Etc::sourcelist="$PWD/apt/sources.list" -o Dir::Etc::sourceparts="$PWD/apt/parts" -o Dir::State::lists="$PWD/apt/lists" -o Dir::Cache="$PWD/apt"
apt-get "$@" update
apt-get "$@" source --download-only redis
tar xf redis_*.orig.tar.gz --strip-components=1
