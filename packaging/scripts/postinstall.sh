#!/bin/sh
# Creates the user and the data directory, and starts or restarts the service. dpkg calls this with
# `configure` and the version that was installed before, rpm with the number of installed versions.
set -e

getent passwd kvorum >/dev/null ||
    useradd --system --user-group --no-create-home --home-dir /var/lib/kvorum --shell /usr/sbin/nologin kvorum
[ -d /var/lib/kvorum ] || install -d -o kvorum -g kvorum -m 0700 /var/lib/kvorum
# An upgrade keeps the mode of a settings file that was edited, and that file can have passwords.
[ ! -f /etc/default/kvorum ] || chmod 0600 /etc/default/kvorum

# Whether the package has replaced an etcd with data. Its clients must not find an empty store instead.
has_only_etcd_data() { [ -z "$(ls -A /var/lib/kvorum)" ] && [ -n "$(ls -A /var/lib/etcd 2>/dev/null)" ]; }

# leave_disabled DATA_DIR SETTINGS: exits with instructions. The arguments are the paths of this system's etcd package.
leave_disabled() {
    [ ! -d /run/systemd/system ] || systemctl daemon-reload || true
    echo "kvorum: not started, because /var/lib/etcd contains data of etcd. To use the data of a single etcd 3.5 to 3.7:"
    echo "    cp -r $1/member /var/lib/kvorum/ && chown -R kvorum:kvorum /var/lib/kvorum"
    echo "Copy your settings from $2 to /etc/default/kvorum, except ETCD_DATA_DIR."
    echo "Then, or to start without data: systemctl enable --now kvorum"
    exit 0
}

case $1 in
configure)
    # Debian starts services when they are installed. The helper remembers if the administrator disabled it.
    deb-systemd-helper unmask kvorum.service >/dev/null || true
    if [ -z "$2" ] && has_only_etcd_data; then
        deb-systemd-helper update-state kvorum.service >/dev/null || true
        leave_disabled /var/lib/etcd/default /etc/default/etcd
    fi
    if deb-systemd-helper --quiet was-enabled kvorum.service; then
        deb-systemd-helper enable kvorum.service >/dev/null || true
    else
        deb-systemd-helper update-state kvorum.service >/dev/null || true
    fi
    action=restart
    # After a removal, dpkg still gives the old version.
    [ -z "$2" ] || systemctl --quiet is-enabled kvorum.service 2>/dev/null || action=try-restart
    ;;
1)
    # A preset can enable the service, which would then start at the next boot.
    if has_only_etcd_data; then
        leave_disabled /var/lib/etcd/default.etcd /etc/etcd/etcd.conf
    fi
    action=preset
    ;;
*) action=try-restart ;;
esac

[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
# Exit code 101 of the administrator's policy forbids the action.
if [ "$action" != preset ] && [ -x /usr/sbin/policy-rc.d ]; then
    status=0
    /usr/sbin/policy-rc.d kvorum "$action" || status=$?
    [ $status != 101 ] || exit 0
fi
# A member of a cluster is ready when a majority has started. Do not wait for that.
systemctl --no-block "$action" kvorum.service || true
