#!/bin/sh
# Before a removal or upgrade. For a removal dpkg passes remove, and rpm 0.
set -e
case "$1" in
remove | 0)
	if [ -d /run/systemd/system ]; then systemctl disable --now kvnode.service kvorch.service || true; fi
	;;
esac
