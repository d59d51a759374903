# The packages for Debian and RPM. packaging/release.sh sets STAGING, VERSION and ARCH.
name: kvorum
version: ${VERSION}
arch: ${ARCH}
platform: linux
section: database
maintainer: The kvorum developers
description: |-
  etcd-compatible key-value store
  Serves the etcd v3 API, with the flags of etcd. The package contains the
  commands etcd, etcdctl and etcdutl, and replaces the packages of etcd.
license: Apache-2.0
# The mode of a file does not depend on the umask of the build.
umask: 0o022

scripts:
  postinstall: packaging/scripts/postinstall.sh
  preremove: packaging/scripts/preremove.sh
  postremove: packaging/scripts/postremove.sh

contents:
  - { src: "${STAGING}/kvorum", dst: /usr/bin/kvorum, expand: true, file_info: { mode: 0o755 } }
  - { src: kvorum, dst: /usr/bin/etcd, type: symlink }
  - { src: kvorum, dst: /usr/bin/etcdctl, type: symlink }
  - { src: kvorum, dst: /usr/bin/etcdutl, type: symlink }
  - { src: config/kvorum.service, dst: /usr/lib/systemd/system/kvorum.service, file_info: { mode: 0o644 } }
  # It can have passwords. systemd reads it as root.
  - { src: config/kvorum.env, dst: /etc/default/kvorum, type: "config|noreplace", file_info: { mode: 0o600 } }
  - { src: "${STAGING}/kvorum.1.gz", dst: /usr/share/man/man1/kvorum.1.gz, expand: true, file_info: { mode: 0o644 } }
  - src: ${STAGING}/completions/kvorum.bash
    dst: /usr/share/bash-completion/completions/kvorum
    expand: true
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/kvorum.fish
    dst: /usr/share/fish/vendor_completions.d/kvorum.fish
    expand: true
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/kvorum.zsh
    dst: /usr/share/zsh/vendor-completions/_kvorum
    expand: true
    packager: deb
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/kvorum.zsh
    dst: /usr/share/zsh/site-functions/_kvorum
    expand: true
    packager: rpm
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/etcdctl.bash
    dst: /usr/share/bash-completion/completions/etcdctl
    expand: true
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/etcdctl.fish
    dst: /usr/share/fish/vendor_completions.d/etcdctl.fish
    expand: true
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/etcdctl.zsh
    dst: /usr/share/zsh/vendor-completions/_etcdctl
    expand: true
    packager: deb
    file_info: { mode: 0o644 }
  - src: ${STAGING}/completions/etcdctl.zsh
    dst: /usr/share/zsh/site-functions/_etcdctl
    expand: true
    packager: rpm
    file_info: { mode: 0o644 }
  - { src: LICENSE, dst: /usr/share/doc/kvorum/copyright, file_info: { mode: 0o644 } }
  - src: ${STAGING}/THIRD-PARTY-LICENSES
    dst: /usr/share/doc/kvorum/THIRD-PARTY-LICENSES
    expand: true
    file_info: { mode: 0o644 }

overrides:
  deb:
    # They contain /usr/bin/etcd and /usr/bin/etcdctl.
    conflicts: [etcd, etcd-server, etcd-client]
    replaces: [etcd, etcd-server, etcd-client]
    provides: [etcd-server, etcd-client]
    # useradd
    depends: [passwd]
  rpm:
    conflicts: [etcd, etcdctl]
    # The name of its package differs between distributions.
    depends: [/usr/sbin/useradd]

rpm:
  # The default is the name of the machine that builds the package.
  buildhost: localhost
