#!/bin/sh
# Installs the client libraries of Debian's stable suite, unpacks newer ones into a directory, and builds the programs that use
# them there. It does not change the settings of apt. To get newer versions, delete the directory.
# usage: fetch.sh DIRECTORY
set -e
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
cd "$1"
"$here/../../install.sh" python3-redis ruby-redis ruby-connection-pool php-cli php-redis php-predis \
	libredis-perl libredis-fast-perl nginx libnginx-mod-http-lua lua-nginx-redis-connector libghc-hedis-dev

# apt runs apt-get for the suites unstable and experimental, at the mirror of the installed suite.
apt() {
	apt-get -qq -o Dir::Etc::sourcelist="$PWD/apt/sources.list" -o Dir::Etc::sourceparts="$PWD/apt/parts" -o Dir::State::lists="$PWD/apt/lists" \
		-o Dir::State::status="$PWD/apt/status" -o Dir::Cache="$PWD/apt" -o APT::Sandbox::User="$(id -un)" "$@"
}

# usage: unpack DIRECTORY PACKAGE...
unpack() {
	into=$1
	shift
	apt download "$@"
	for package in *.deb; do
		dpkg -x "$package" "$into"
		rm "$package"
	done
}

if [ ! -e unpacked ]; then
	mkdir -p apt/lists/partial apt/archives/partial apt/parts
	touch apt/status
	# shellcheck disable=SC2016 # apt-get replaces it
	mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
	printf 'deb %s %s main\n' "$mirror" unstable "$mirror" experimental >apt/sources.list
	apt update
	# The crates are all that redis-rs depends on, because Cargo wants to see the optional ones, too.
	crates=$(apt install --simulate --no-install-recommends librust-redis-dev | awk '$1 == "Inst" && $2 ~ /^librust-/ { print $2 }')
	# shellcheck disable=SC2086 # a list
	unpack . python3-redis python3-valkey ruby-redis ruby-redis-client php-predis $crates
	unpack experimental php-predis/experimental php-psr-http-message
	sed -i 's|/usr/share/php/Psr|Psr|' experimental/usr/share/php/Predis/autoload.php # so that it goes by include_path
	touch unpacked
fi

go build -C "$here/../goclients" -o "$PWD/goclients" .
ghc -v0 -Wall -Werror -threaded -outputdir haskell -o hedis "$here/Client.hs"
# Cargo writes its lock file beside the manifest. It must be newer than the one of Debian's stable suite.
cp -pr "$here/rust" .
cargo build --quiet --offline --manifest-path rust/Cargo.toml --config 'source.crates-io.replace-with="debian"' \
	--config "source.debian.directory=\"$PWD/usr/share/cargo/registry\""
cp rust/target/debug/redis-rs .
