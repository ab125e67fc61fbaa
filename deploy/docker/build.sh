#!/bin/sh
# Builds the container image from static binaries, without a registry.
# usage: deploy/docker/build.sh [IMAGE [ARCH]]
set -e
cd "$(dirname "$0")/../.."
image="${1:-kvasir:dev}" arch="${2:-$(go env GOARCH)}"
docker version >/dev/null || { echo "Docker does not answer, so no image can be built: start it first"; exit 1; } # before the long build
context="$(mktemp -d)"
trap 'rm -rf "$context"' EXIT
mkdir "$context/bin" "$context/data"
echo "building static binaries ..."
CGO_ENABLED=0 GOOS=linux GOARCH="$arch" go build -buildvcs=auto -trimpath -tags pebblegozstd -ldflags '-s -w' -o "$context/bin/" ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl
cp deploy/docker/Dockerfile.local "$context/Dockerfile"
go run ./deploy/docker/modules "$context"/bin/* > "$context/modules.cdx.json"
about() { go version -m "$context/bin/kvctl" | awk -F '[\t=]' "$1"; }
docker build -q -t "$image" --platform "linux/$arch" --build-arg VERSION="$(about '$2 == "mod" {print $4}')" --build-arg REVISION="$(about '$3 == "vcs.revision" {print $4}')" "$context"
echo "built $image"
