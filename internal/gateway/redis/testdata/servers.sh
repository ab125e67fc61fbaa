#!/bin/sh
# Fetches Redis 8 and Valkey 9 from Debian's suites unstable and experimental, with their sources. It installs nothing, and does not change
# the settings of apt. It does nothing if the directory has the servers already. Afterwards the directory has:
#   redis/redis-server  redis/redis-cli  redis/source/  valkey/valkey-server  valkey/valkey-cli  valkey/source/
# usage: servers.sh DIRECTORY
set -eu
mkdir -p "$1"
cd "$1"
[ ! -e complete ] || exit 0

# shellcheck disable=SC2016 # apt expands these
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m 1 '/debian/$') || {
	echo "servers.sh: the sources of apt name no mirror of Debian, so Redis 8 and Valkey 9 cannot be fetched" >&2
	exit 1
}
echo "fetching Redis 8 and Valkey 9 into $PWD ..."
rm -rf apt root redis valkey
mkdir -p apt/lists/partial apt/archives/partial apt/parts root
: >apt/status
cat >apt/parts/debian.sources <<END
Types: deb deb-src
URIs: $mirror
Suites: unstable experimental
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
END
# Without a status, apt takes all libraries to be missing, and so fetches them, too.
private_apt() {
	apt-get -qq -o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts="$PWD/apt/parts" -o Dir::State::lists="$PWD/apt/lists" \
		-o Dir::State::status="$PWD/apt/status" -o Dir::Cache="$PWD/apt" -o APT::Sandbox::User="$(id -un)" "$@"
}
private_apt update

# fetch NAME MAJOR takes the first of the two suites that has this major version.
fetch() {
	for suite in unstable experimental ''; do
		if [ -z "$suite" ]; then
			echo "servers.sh: neither unstable nor experimental has $1 $2 in the version that the tests need" >&2
			exit 1
		fi
		if private_apt download --print-uris "$1-tools/$suite" 2>/dev/null | grep -Eq " $1-tools_([0-9]+%3a)?$2\."; then
			break
		fi
	done
	private_apt install --download-only --no-install-recommends -y "$1-tools/$suite"
	private_apt source --download-only "$1-tools/$suite"
	mkdir -p "$1/source"
	tar xf "$1"_*.orig.tar.* -C "$1/source" --strip-components=1
	rm "$1"_*
}
fetch redis 8.6
fetch valkey 9
for package in apt/archives/*.deb; do
	dpkg-deb -x "$package" root
done
rm -r apt

# The programs need a newer libc than the machine may have, so the unpacked loader runs them. Debian's server is the program that also
# checks snapshots: it goes by the name under which it is called.
loader=$(find "$PWD/root/usr/lib" -type f -name 'ld-linux*' | head -n 1)
wrap() {
	printf '#!/bin/sh\nexec "%s" --library-path "%s" --argv0 %s "%s" "$@"\n' "$loader" "$(dirname "$loader")" "$1-$2" "$PWD/root/usr/bin/$1-$3" >"$1/$1-$2"
	chmod +x "$1/$1-$2"
	"$1/$1-$2" --version
}
for name in redis valkey; do
	wrap "$name" server check-rdb
	wrap "$name" cli cli
done
touch complete
