#!/bin/sh
# Builds nfpm, which makes the packages, into bin/tools/. Without optimizations that takes half the time; the standard
# library is the one that the Makefile compiles anyway.
cd "$(dirname "$0")/../.." || exit
GOGC=400 exec go build -modfile=deploy/packages/nfpm.mod '-gcflags=all=-N -l -dwarf=false' -gcflags=std=-dwarf=false -ldflags='-s -w' -o bin/tools/ github.com/goreleaser/nfpm/v2/cmd/nfpm
