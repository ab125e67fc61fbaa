#!/bin/sh
# Before a removal or upgrade. For a removal dpkg passes remove, and rpm 0.
set -e
[ -d /run/systemd/system ] || exit 0
case "$1" in
# Debian keeps units enabled until a purge, so that they start at boot again once the package is back.
remove) deb-systemd-invoke stop kvnode.service kvorch.service || true ;;
0) systemctl disable --now kvnode.service kvorch.service || true ;;
esac
