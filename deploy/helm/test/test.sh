#!/bin/sh
# Tests the chart. Kubernetes is a module of its own here, so that Kvasir's stays small.
# usage: deploy/helm/test/test.sh chart [-update]   by the rules of the API server, without a server
#        deploy/helm/test/test.sh cluster [-run X]  on a real API server, with containers; needs Docker and root
set -e
cd "$(dirname "$0")"
root="$(cd ../../.. && pwd)"
quickly="-gcflags=all=-N -l -dwarf=false" # half the time to build, and these programs do little
export GOGC=400
if [ "$1" = chart ]; then
	shift
	# The standard library is the one that the Makefile compiles anyway.
	GOMAXPROCS=1 exec go test "$quickly" -gcflags=std=-dwarf=false -ldflags=-w -vet=off -count=1 ./chart "$@"
fi
if ! docker info >/dev/null 2>&1 || [ "$(id -u)" -ne 0 ]; then
	echo "test-kubernetes: SKIPPED, it needs root and a Docker engine"
	exit 0
fi
echo "building Kubernetes, etcd and Helm into bin/kubernetes/ (the first time this takes a quarter of an hour) ..."
version="$(go list -m -f '{{.Version}}' k8s.io/kubernetes)"
go build "$quickly" -ldflags="-s -w -X k8s.io/component-base/version.gitVersion=$version" -o "$root/bin/kubernetes/" tool
export KVASIR_KUBERNETES="$root/bin/kubernetes" KVASIR_IMAGE="kvasir:test-$$"
KVASIR_RELEASED="$(mktemp -d)"
export KVASIR_RELEASED
trap 'rm -rf "$KVASIR_RELEASED"; docker rmi "$KVASIR_IMAGE" "$KVASIR_IMAGE-released" "$KVASIR_IMAGE-next" >/dev/null' EXIT
git -C "$root" archive "$(head -n 1 released.txt)" | tar -x -C "$KVASIR_RELEASED"
"$KVASIR_RELEASED/deploy/docker/build.sh" "$KVASIR_IMAGE-released"
"$root/deploy/docker/build.sh" "$KVASIR_IMAGE"
docker tag "$KVASIR_IMAGE" "$KVASIR_IMAGE-next"
CGO_ENABLED=0 go build -C "$root" -trimpath -o bin/kubernetes/ ./internal/test/harness/counters
shift
go test "$quickly" -vet=off -count=1 -timeout 90m -v ./cluster "$@"
