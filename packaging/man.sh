#!/bin/sh
# Prints the man page, which contains the output of `kvorum help`, and the help of each command that it lists.
#
#     packaging/man.sh BINARY VERSION
set -eu

cat <<END
.TH KVORUM 1 "" "kvorum $2"
.SH NAME
kvorum, etcd, etcdctl, etcdutl \\- an etcd\\-compatible key\\-value store
.SH SYNOPSIS
.B kvorum
[flags]
.br
.B kvorum
command [arguments]
.SH DESCRIPTION
kvorum serves the etcd v3 API, and accepts the flags, environment variables and configuration files of etcd.
.PP
The systemd unit kvorum.service reads its settings from /etc/default/kvorum and keeps its data in /var/lib/kvorum.
.SH COMMANDS AND FLAGS
.in 0
.nf
END
# A period or an apostrophe at the beginning of a line would be a request.
{
    "$1" help
    {
        echo test-cluster actions
        "$1" help | sed -n '/^Commands:/,/^$/s/^  \([a-z-]*\( [a-z]*\)\{0,1\}\)  .*/\1/p'
        printf 'etcdutl %s\n' defrag hashkv
    } | while read -r command; do
        printf '\nkvorum %s\n\n' "$command"
        # shellcheck disable=SC2086 # A command can have two words.
        "$1" help $command
    done
} | sed -e 's/\\/\\e/g' -e 's/-/\\-/g' -e "s/^[.']/\\\\\\&&/"
echo .fi
