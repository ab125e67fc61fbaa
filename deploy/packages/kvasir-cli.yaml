# For nfpm. Paths are those of the directory that build.sh prepares.
name: kvasir-cli
version: ${VERSION}
version_schema: none
release: "1"
arch: ${ARCH}
section: database
maintainer: The Kvasir project <maintainers@kvasir.invalid>
homepage: https://github.com/kvasirdb/kvasir
license: NOASSERTION
description: |-
  distributed key-value store: the command kvctl
  kvctl reads and writes the records of a Kvasir cluster, and operates it.
  The package also has the alerts for Prometheus and the dashboard for Grafana.
rpm: {compression: zstd}
umask: 0o022
contents:
  - {src: bin/kvctl, dst: /usr/bin/kvctl}
  - {src: completion.bash, dst: /usr/share/bash-completion/completions/kvctl}
  - {src: completion.fish, dst: /usr/share/fish/vendor_completions.d/kvctl.fish}
  - {src: completion.zsh, dst: /usr/share/zsh/vendor-completions/_kvctl, packager: deb}
  - {src: completion.zsh, dst: /usr/share/zsh/site-functions/_kvctl, packager: rpm}
  - {src: alerts.yml, dst: /usr/share/kvasir/alerts.yml}
  - {src: dashboard.json, dst: /usr/share/kvasir/dashboard.json}
  - {src: copyright, dst: /usr/share/doc/kvasir-cli/copyright}
  - {src: man/kvctl*.1.gz, dst: /usr/share/man/man1/}
