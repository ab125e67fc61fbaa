#!/bin/sh
# The part of test.sh that runs in a fresh Debian, which has two versions of the packages in /root/1 and /root/2. systemd does not
# run there: a script in its place notes what it is asked, and the programs are started by the lines of their units.
set -e
export HOME=/root LC_ALL=C PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
cd
step() { echo "test-packages: $*"; }
fail() { echo "test-packages: FAILED: $*" >&2; tail -n 5 ./*.log >&2; exit 1; }
within() {
	for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done
	"$@" || fail "still not: $*"
}
says() { grep -q "$1" dpkg.log || fail "dpkg does not say '$1'"; }
asked() { [ "$(xargs < systemctl.log)" = "$1" ] || fail "systemd was asked for '$(cat systemctl.log)', want '$1'"; : > systemctl.log; }
of() { sed -n "s/^$2=-\{0,1\}//p" "/usr/lib/systemd/system/$1.service"; }
ip link set lo up
mkdir -p /run/systemd/system
cat > /usr/local/bin/systemctl <<'END'
#!/bin/sh
if [ "$2" = is-active ]; then grep -qx kvnode /proc/[0-9]*/comm; else echo "$@" >> /root/systemctl.log; fi
END
chmod +x /usr/local/bin/systemctl

step "installing works if only the group or only the user exists"
for before in "groupadd --system kvasir" "useradd --system --no-user-group kvasir"; do
	$before
	dpkg --install 1/*.deb > dpkg.log || fail "after $before"
	runuser -u kvasir -- ls /etc/kvasir || fail "after $before, the user cannot read the settings"
	dpkg --purge kvasir kvasir-cli > dpkg.log
	userdel kvasir && rmdir /etc/kvasir && { ! getent group kvasir >/dev/null || groupdel kvasir; }
done
: > systemctl.log

step "installing starts nothing"
dpkg --install 1/*.deb > dpkg.log
says "is not started"
asked daemon-reload
[ -z "$(find /etc/systemd -name 'kv*')" ] || fail "a unit is enabled"
bash -c '. /usr/share/bash-completion/completions/kvctl && complete -p kvctl' >/dev/null

step "the units are valid, and pass the security check"
for program in kvnode kvorch; do
	systemd-analyze verify --man=no /usr/lib/systemd/system/$program.service
	systemd-analyze security --offline=true --threshold=20 /usr/lib/systemd/system/$program.service > security.log || fail "$program is exposed"
	tail -n 1 security.log
done

step "the programs start with the examples, by the lines of their units"
kvctl tls init >/dev/null 2>&1
kvctl tls issue node kv1 --host kv1 >/dev/null 2>&1
cp -r tls/node/kv1 /etc/kvasir/tls
echo "127.0.0.1 localhost kv1" > /etc/hosts
key="$(head -c 32 /dev/urandom | base64)"
mkdir /mnt/backups && chown kvasir /mnt/backups
for program in kvorch kvnode; do
	sed "s|GOSSIP_KEY|$key|; /name: orch[23]/d; s/founding_nodes: 5/founding_nodes: 1/; s/, \"kv2.*/]/; \$a$([ $program = kvorch ] || echo 'http_listen: 127.0.0.1:7405') #" \
		/usr/share/doc/kvasir/examples/$program.yaml > /etc/kvasir/$program.yaml
	chown -R root:kvasir /etc/kvasir && chmod -R u=rwX,g=rX,o= /etc/kvasir
	user="$(of $program User)" state="/var/lib/$(of $program StateDirectory)"
	install -d -o "$user" -g "$user" -m "$(of $program StateDirectoryMode)" "$state"
	# As with ProtectSystem=strict, everything is read-only but the directories that the unit names.
	# shellcheck disable=SC2046 # a command line
	WRITABLE="$state $(of $program ReadWritePaths)" unshare --mount sh -ec '
		for dir in $WRITABLE; do mount --bind $dir $dir; done; mount -o remount,bind,ro /; exec "$@"' sh \
		setpriv --reuid "$user" --regid "$user" --init-groups --no-new-privs --bounding-set -all $(of $program ExecStart) 2>&1 | cat > $program.log &
done
export KVCTL_ENDPOINTS=kv1:7400 KVCTL_TLS_CERT=tls/node/kv1/kvasir.pem KVCTL_TLS_KEY=tls/node/kv1/kvasir.key KVCTL_TLS_CA=tls/ca.pem
within kvctl put greeting hello
[ "$(curl -sS --noproxy '*' --cacert $KVCTL_TLS_CA --cert $KVCTL_TLS_CERT --key $KVCTL_TLS_KEY https://kv1:7405/v1/kv/default/greeting)" = hello ] || fail "HTTP"
kvctl backup schedule /mnt/backups --every 1h >/dev/null 2>&1
backed_up() { kvctl backup ls /mnt/backups -o json | grep -q default; }
within backed_up

step "upgrading restarts nothing, and a roll then runs the new programs"
old() { ls -l /proc/[0-9]*/exe 2>/dev/null | grep -c '/usr/bin/kv.*(deleted)' || true; }
dpkg --install 2/*.deb > dpkg.log
says "kvctl cluster roll"
asked daemon-reload
[ "$(old)" = 2 ] || fail "$(old) of 2 processes still run the old program"
kvctl cluster roll > roll.log 2>&1 || fail "the roll"
[ "$(old)" = 0 ] && [ "$(kvctl get greeting)" = hello ] || fail "after the roll"

step "an upgrade names settings that the new version would refuse"
if grep -q "has no TLS" dpkg.log; then fail "settings with TLS are reported"; fi
cp /etc/kvasir/kvnode.yaml kvnode.yaml
sed '/^tls:/,/^admin_tls:/d' kvnode.yaml > /etc/kvasir/kvnode.yaml
dpkg --install 2/kvasir_*.deb > dpkg.log
says "kvnode.yaml has no TLS"
asked daemon-reload
cat kvnode.yaml > /etc/kvasir/kvnode.yaml

step "removing stops the services, which stay enabled until a purge; both keep the data"
/usr/bin/systemctl --root=/ --quiet enable kvnode kvorch
dpkg --remove kvasir > dpkg.log
says /var/lib/kvasir
asked "stop kvnode.service kvorch.service daemon-reload"
dpkg --install 2/kvasir_*.deb > dpkg.log
[ "$(/usr/bin/systemctl --root=/ is-enabled kvnode kvorch | xargs)" = "enabled enabled" ] || fail "after a removal and an installation, the units are not enabled"
dpkg --purge kvasir kvasir-cli > dpkg.log
[ -z "$(find /etc/systemd -name 'kv*')" ] || fail "after the purge, a unit is enabled"
[ ! -e /usr/bin/kvnode ] && [ -f /etc/kvasir/kvnode.yaml ] && [ -n "$(find /var/lib/kvasir/node -name 'MANIFEST*')" ] || fail "after the purge"
