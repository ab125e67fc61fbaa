#!/bin/sh
# Tests the packages.
# usage: deploy/packages/test.sh files [-update]   compares their lists of files with files.golden; make test-deploy builds the programs
#        deploy/packages/test.sh installation      checks them, and installs, upgrades and removes the deb in a fresh Debian
set -e
cd "$(dirname "$0")/../.."
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
fail() { echo "test-packages: FAILED: $*" >&2; exit 1; }

# list prints mode, owner and path of each file, and of the directories that an rpm owns. One page stands for all commands of kvctl.
list() {
	echo "# ${1##*/}" | sed 's/[_.]\(amd64\|arm64\|x86_64\|aarch64\)//'
	case "$1" in
	*.deb) dpkg-deb --contents "$1" | awk '!/^d/ {print $1, $2, substr($6, 2)}' ;;
	*.rpm) rpm --query --package --dbpath "$work/rpm" --queryformat '[%{FILEMODES:perms} %{FILEUSERNAME}/%{FILEGROUPNAME} %{FILENAMES}\n]' "$1" ;;
	esac | awk '!/kvctl-/ || /kvctl-cluster-roll/' | LC_ALL=C sort -k 3
}

if [ "$1" = files ]; then
	if ! command -v dpkg-deb >/dev/null || ! command -v rpm >/dev/null; then
		echo "test-packages: SKIPPED the lists of files; install dpkg and rpm"
		exit 0
	fi
	PROGRAMS=bin/deploy VERSION=1.0.0 deploy/packages/build.sh "$work/1" >/dev/null
	for package in $(LC_ALL=C ls "$work"/1/*); do list "$package"; done > "$work/files"
	[ "$2" != -update ] || cp "$work/files" deploy/packages/files.golden
	diff deploy/packages/files.golden "$work/files" || fail "the packages have other files: if that is right, run $0 files -update"
	for package in "$work"/1/*.deb; do dpkg-deb --extract "$package" "$work/tree"; done
	empty="$(cd "$work/tree" && find . -type f -empty)"
	[ -z "$empty" ] || fail "these files of the packages are empty: $empty"
	echo "ok  	the packages have their files"
	exit 0
fi

if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
	echo "test-packages: SKIPPED, it needs root on Debian"
	exit 0
fi
internal/test/install.sh debootstrap lintian systemd
for version in 1 2; do VERSION=1.0.$version deploy/packages/build.sh "$work/$version" >/dev/null; done

echo "test-packages: lintian"
lintian --fail-on error,warning --suppress-tags-from-file deploy/packages/lintian.txt "$work"/1/*.deb

echo "test-packages: a fresh Debian"
root="$work/root"
debootstrap --variant=minbase --include=systemd,iproute2,curl "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$root" >/dev/null
cp -r "$work/1" "$work/2" deploy/packages/test-inside.sh "$root/root/"
# Its processes, mounts and network are its own, and end with it.
unshare --mount --net --pid --fork --kill-child sh -c 'mount --rbind "$0" "$0" && mount -t proc proc "$0/proc" && exec chroot "$0" sh /root/test-inside.sh' "$root"
echo "test-packages: passed"
