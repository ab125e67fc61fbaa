#!/bin/sh
# After a removal or upgrade. Not even a purge deletes data: it may be the last copy.
set -e
if [ "$1" = purge ]; then
	# The links that enabled the units. One that still leads to a file belongs to a unit of the administrator.
	for link in /etc/systemd/system/*.wants/kvnode.service /etc/systemd/system/*.wants/kvorch.service; do
		[ -e "$link" ] || rm -f "$link"
	done
fi
case "$1" in
remove | purge | 0)
	if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
	if [ -d /var/lib/kvasir ]; then echo "Kvasir's data is kept in /var/lib/kvasir, and its settings in /etc/kvasir."; fi
	;;
esac
