#!/bin/sh
# The systemd steps that the deb, the rpm and install.sh share: service.sh install|upgrade|remove
# For operators: service.sh allow-jobs lets the agent run users' jobs, as unrestricted root.
set -eu
command -v systemctl > /dev/null || exit 0

# systemd does not run while an image is being built.
if_running() { if [ -d /run/systemd/system ]; then systemctl "$@"; fi; }
is_masked() { [ "$(systemctl is-enabled esnode.service 2> /dev/null)" = masked ]; }
may_start() { [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d esnode start; }

enable_agent() {
    # The alias cannot replace a unit file of the predecessor, and must not fail the installation.
    systemctl --quiet enable esnode.service || {
        echo "warning: disable and remove the old esnode-core.service, then run: systemctl enable esnode" >&2
    }
}

# A package and install.sh keep their units in different directories.
relink_units() {
    for link in /etc/systemd/system/esnode*.service /etc/systemd/system/*/esnode*; do
        if [ ! -L "$link" ] || [ -e "$link" ]; then continue; fi
        unit=$(basename "$(readlink "$link")")
        for directory in /usr/lib/systemd/system /usr/local/lib/systemd/system; do
            if [ -e "$directory/$unit" ]; then ln -sf "$directory/$unit" "$link"; fi
        done
    done
}

# SUSE's driver restricts /dev/nvidia* to this group. Elsewhere, the agent does not need it.
join_video_group() {
    if grep -Eqs '^ID(_LIKE)?=.*suse' /etc/os-release || [ "$(stat -c %G /dev/nvidiactl 2> /dev/null)" = video ]; then
        echo 'm esnode video' | systemd-sysusers - || echo "warning: add the user esnode to the group video" >&2
    fi
}

# By default, logind deletes a user's shared memory at logout, although that user's jobs still run.
logind_settings=/etc/systemd/logind.conf.d/60-esnode.conf
keep_shared_memory() {
    printf '[Login]\nRemoveIPC=no\n' | install -D -m 644 /dev/stdin $logind_settings
    if_running kill --signal=HUP systemd-logind.service 2> /dev/null || true  # it may not be running
}

prepare() {
    relink_units
    systemd-sysusers "$(dirname "$0")/systemd/esnode.sysusers"
    join_video_group
    if_running daemon-reload
    if [ -f /etc/systemd/system/esnode.service ]; then
        echo "warning: /etc/systemd/system/esnode.service overrides the installed unit; remove it" >&2
    fi
}

case $1 in
    install)
        prepare
        if is_masked; then exit 0; fi
        enable_agent
        if may_start; then if_running restart esnode.service; fi ;;
    allow-jobs)
        install -D -m 644 -t /etc/systemd/system/esnode.service.d "$(dirname "$0")/systemd/control.conf"
        if_running daemon-reload
        keep_shared_memory
        if_running try-restart esnode.service
        echo "The agent now runs as root, and starts each job as the user who submits it." ;;
    upgrade)
        prepare
        # Creates the alias esnode-core.service, which releases before 0.3.0 did not have.
        if [ "$(systemctl is-enabled esnode.service 2> /dev/null)" = enabled ]; then enable_agent; fi
        is_masked || if_running try-restart esnode.service ;;
    remove)
        rm -f $logind_settings
        # Disable the gate first: stopping it would also stop the services that require it.
        systemctl --quiet disable esnode-gate.service esnode.service
        if_running stop esnode-gate.service esnode.service esnode-power.socket esnode-power.service esnode-shutdown.service ;;
esac
