#!/bin/sh
# Stops the service when the package is removed, but not for an upgrade. dpkg calls this with `remove` or
# `upgrade`, rpm with the number of versions that remain.
set -e

[ -d /run/systemd/system ] || exit 0
case $1 in
remove) systemctl stop kvorum.service || true ;;
0) systemctl disable --now kvorum.service || true ;;
esac
