# For nfpm. Paths are those of the directory that build.sh prepares.
name: kvasir
version: ${VERSION}
version_schema: none
release: "1"
arch: ${ARCH}
section: database
maintainer: The Kvasir project <maintainers@kvasir.invalid>
homepage: https://github.com/kvasirdb/kvasir
license: NOASSERTION
description: |-
  distributed key-value store: nodes and orchestrators
  Kvasir stores every record on several machines, and continues when one fails.
  Installing this package starts nothing, and upgrading it restarts nothing.
recommends: [kvasir-cli]
overrides:
  deb: {depends: [passwd]}
  rpm: {depends: [shadow-utils]}
rpm: {compression: zstd}
scripts: {postinstall: scripts/installed.sh, preremove: scripts/removing.sh, postremove: scripts/removed.sh}
umask: 0o022
contents:
  - {src: bin/kvnode, dst: /usr/bin/kvnode}
  - {src: bin/kvorch, dst: /usr/bin/kvorch}
  - {src: units/*.service, dst: /usr/lib/systemd/system/}
  - {src: sysusers.conf, dst: /usr/lib/sysusers.d/kvasir.conf}
  - {src: needrestart.conf, dst: /etc/needrestart/conf.d/kvasir.conf, type: config|noreplace}
  - {src: units/*.yaml, dst: /usr/share/doc/kvasir/examples/}
  - {src: copyright, dst: /usr/share/doc/kvasir/copyright}
  - {src: man/kvnode.1.gz, dst: /usr/share/man/man1/}
  - {src: man/kvorch.1.gz, dst: /usr/share/man/man1/}
