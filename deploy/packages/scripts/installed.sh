#!/bin/sh
# After an installation or upgrade.
set -e
# The user or the group may exist without the other.
getent group kvasir >/dev/null || groupadd --system kvasir
getent passwd kvasir >/dev/null || useradd --system --gid kvasir --comment Kvasir --home-dir /var/lib/kvasir --shell /usr/sbin/nologin kvasir
id -Gn kvasir | tr ' ' '\n' | grep -qx kvasir || usermod --append --groups kvasir kvasir || echo "Add the user kvasir to the group kvasir, or it cannot read /etc/kvasir."
[ -d /etc/kvasir ] || install -d -m 750 -g kvasir /etc/kvasir
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
if [ -d /run/systemd/system ] && systemctl --quiet is-active kvnode.service kvorch.service; then
	echo "Kvasir was not restarted. Once all machines have the new version, run: kvctl cluster roll"
else
	echo "Kvasir is not started. kvctl cluster prepare writes its settings, and a script that starts it."
fi
# A process whose settings the new version refuses would not come back after a crash or a reboot.
for program in kvnode kvorch; do
	file=/etc/kvasir/$program.yaml
	if [ -f $file ] && /usr/bin/$program config print --config $file 2>&1 >/dev/null | grep -q 'could connect without TLS'; then
		echo "$file has no TLS. Unless its unit sets insecure, $program will refuse to start. See what to do with: $program config validate --config $file"
	fi
done
if grep -qs '^ExecStart=/usr/local/bin/' /etc/systemd/system/kvnode.service /etc/systemd/system/kvorch.service; then
	echo "Units in /etc/systemd/system still run the programs in /usr/local/bin, also after a roll. Delete these units and programs."
	echo "Then, on one machine after the other, run: systemctl daemon-reload; systemctl try-restart kvnode kvorch"
fi
