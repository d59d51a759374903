#!/bin/sh
# Keeps the user kvorum and the data, also when the package is purged. dpkg calls this with `remove`,
# `purge` or another word, rpm with the number of versions that remain.
set -e

case $1 in
remove)
    # So that nothing starts the service while its program is missing.
    [ ! -x /usr/bin/deb-systemd-helper ] || deb-systemd-helper mask kvorum.service >/dev/null || true
    ;;
purge)
    if [ -x /usr/bin/deb-systemd-helper ]; then
        deb-systemd-helper purge kvorum.service >/dev/null || true
        deb-systemd-helper unmask kvorum.service >/dev/null || true
    fi
    ;;
esac
case $1 in
purge | 0)
    if [ -n "$(ls -A /var/lib/kvorum 2>/dev/null)" ]; then
        echo "kvorum: the data in /var/lib/kvorum is kept. To delete it: rm -r /var/lib/kvorum"
    fi
    ;;
esac
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
