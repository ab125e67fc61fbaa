#!/bin/sh
# After a removal or upgrade. Not even a purge deletes data: it may be the last copy.
set -e
case "$1" in
remove | purge | 0)
	if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
	if [ -d /var/lib/kvasir ]; then echo "Kvasir's data is kept in /var/lib/kvasir, and its settings in /etc/kvasir."; fi
	;;
esac
