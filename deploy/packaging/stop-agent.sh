#!/bin/sh
# Runs before a package is unpacked: an agent cannot start jobs once its files have been replaced.
# Jobs keep running, and power caps stay. service.sh finds the marker, and starts the agent again.
set -e
if [ -d /run/systemd/system ] && systemctl --quiet is-active esnode.service &&
    [ "$(systemctl is-enabled esnode.service)" != masked ]; then
    touch /run/esnode-stopped-for-upgrade
    systemctl stop esnode.service
fi
