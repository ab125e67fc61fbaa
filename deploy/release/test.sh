#!/bin/sh
# Builds a release for this machine from the programs of make test-deploy, and checks its files.
set -e
cd "$(dirname "$0")/../.."
command -v python3 >/dev/null || { echo "test-release: SKIPPED; install python3"; exit 0; }
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
arch="$(go env GOARCH)"
PROGRAMS=bin/deploy VERSION=1.0.0 PLATFORMS="linux/$arch" deploy/release/build.sh "$work" >/dev/null
cd "$work"
sha256sum --check --quiet SHA256SUMS
for pattern in 'kvasir_*.deb' 'kvasir-cli_*.deb' 'kvasir-[0-9]*.rpm' 'kvasir-cli-*.rpm' 'kvasir-chart-*.tgz' 'kvasirdb-*.whl' 'kvasirdb-*.tar.gz' 'kvasirdb-*.tgz' Kvasir.java; do
	# shellcheck disable=SC2086 # a pattern
	grep -qF " $(ls $pattern)" SHA256SUMS
done
tar -xzf "kvasir_1.0.0_linux_$arch.tar.gz"
"kvasir_1.0.0_linux_$arch/kvctl" version >/dev/null
ls "kvasir_1.0.0_linux_$arch/alerts.yml" "kvasir_1.0.0_linux_$arch/dashboard.json" >/dev/null
tar -tzf kvasir-chart-*.tgz | grep -qx kvasir/Chart.yaml
PYTHONPATH="$(ls kvasirdb-*.whl)" python3 -B -c 'import kvasir'
echo "ok  	a release has its files"
