#!/bin/sh
# The systemd steps that the deb, the rpm and install.sh share: service.sh install|upgrade|remove
# The wheel has this script in share/esnode. There, it also copies and removes the unit files.
# For operators: service.sh allow-jobs lets the agent run users' jobs, as unrestricted root.
set -eu
umask 022

action=${1:-}
here=$(dirname "$(readlink -f "$0")")
drop_ins=/etc/systemd/system/esnode.service.d

die() { echo "service.sh: $1" >&2; exit "${2:-1}"; }
if ! command -v systemctl > /dev/null; then
    [ "${1:-}" != allow-jobs ] || die "allow-jobs needs systemd. Without it, start the agent as root"
    exit 0
fi

is_wheel() { [ "${here%/share/esnode}" != "$here" ]; }

# The units run the first `esnode` in these directories, as root and without access to homes.
check_wheel() {
    prefix=${here%/share/esnode}
    for path in "$prefix" "$(readlink -f "$prefix/bin/python" || true)"; do
        case $path in
            /home/* | /var/home/* | /root/*)
                die "the service cannot run $path, which is in a home directory. Install esnode as root under /opt, with the system's Python" ;;
        esac
    done
    found=$(PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin; command -v esnode || true)
    if [ -z "$found" ] || [ "$(readlink -f "$found")" != "$(readlink -f "$prefix/bin/esnode")" ]; then
        die "the service would not find this installation. Run: sudo ln -sf $prefix/bin/esnode /usr/local/bin/"
    fi
    open_environment
    warn_of_private_files
}

# pip and pipx apply root's umask, which is 027 on hardened servers. An environment whose directory
# is closed after the installation stays closed, because a site may have done that on purpose.
open_environment() {
    [ -f "$prefix/pyvenv.cfg" ] || return 0
    [ "$action" = install ] || [ -n "$(find "$prefix" -maxdepth 0 -perm -o=x)" ] || return 0
    # Not the whole directory: its pip.conf may hold a password. A failure leads to the warning below.
    chmod -R a+rX "$prefix/bin" "$prefix/lib" "$prefix/share" "$prefix/pyvenv.cfg" 2> /dev/null || true
    chmod a+rx "$prefix" 2> /dev/null || true
    case $action:$prefix in
        install:*/pipx/venvs/*) chmod a+x "${prefix%/*}" "${prefix%/*/*}" 2> /dev/null || true ;;
    esac
}

# This only warns, because the other directories are not esnode's, and the agent can read the files.
warn_of_private_files() {
    repair=''
    if [ -n "$(find "$prefix/bin/esnode" "$prefix"/lib/python3*/*-packages -name __pycache__ -prune \
        -o ! -perm -o=r -print -quit 2> /dev/null)" ]; then
        repair="sudo chmod -R o+rX $prefix"
    fi
    directory=$prefix
    while [ -n "$directory" ]; do
        if [ -n "$(find "$directory" -maxdepth 0 ! -perm -o=x)" ]; then
            repair="${repair:+$repair && }sudo chmod o+x $directory"
        fi
        directory=${directory%/*}
    done
    [ -z "$repair" ] || echo "warning: other users cannot run esnode, because they cannot read its files. Run: $repair" >&2
}

# Under SELinux, a service leaves systemd's own domain, which can open no GPU, only if its file is bin_t.
# The default policy gives that type to an environment in /opt, but not to one in /usr/local/lib or /srv.
label_wheel() {
    selinuxenabled 2> /dev/null || return 0
    program=$(readlink -f "$prefix/bin/esnode")
    case $(stat -c %C "$program") in
        *:lib_t:* | *:usr_t:* | *:var_t:* | *:var_lib_t:* | *:default_t:*)
            chcon -t bin_t "$program" || echo "warning: SELinux may deny the agent its GPUs; see: esnode diagnostics" >&2 ;;
    esac
}

copy_units() {
    check_wheel
    label_wheel
    install -d /etc/esnode
    for unit in "$here"/systemd/*.service "$here"/systemd/*.socket; do
        # A link is a masked unit.
        [ -L "/etc/systemd/system/${unit##*/}" ] || install -m 644 "$unit" /etc/systemd/system/
    done
}

delete_units() {
    for unit in "$here"/systemd/*.service "$here"/systemd/*.socket; do
        [ -L "/etc/systemd/system/${unit##*/}" ] || rm -f "/etc/systemd/system/${unit##*/}"
    done
    if_running daemon-reload
}

# systemd does not run while an image is being built.
if_running() { if [ -d /run/systemd/system ]; then systemctl "$@"; fi; }
is_masked() { [ "$(systemctl is-enabled esnode.service 2> /dev/null)" = masked ]; }
may_start() { [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d esnode start; }

# A package stops a running agent before it replaces the files, and leaves this marker.
stopped_marker=/run/esnode-stopped-for-upgrade
was_stopped=false
if [ -e $stopped_marker ]; then was_stopped=true; fi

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
    mkdir -p "${logind_settings%/*}"
    printf '[Login]\nRemoveIPC=no\n' > $logind_settings
    if_running kill --signal=HUP systemd-logind.service 2> /dev/null || true  # it may not be running
}

# A removal keeps the drop-ins: jobs outlive it, and an agent of another user would take their files.
resume_drop_ins() {
    for name in control.conf kubernetes.conf; do
        if [ -e $drop_ins/$name ]; then echo "The agent runs as root, because $drop_ins/$name exists."; fi
    done
    if [ -e $drop_ins/control.conf ]; then keep_shared_memory; fi
}

# The start fails if the configuration is invalid, or if node_exporter holds the port. This only
# warns, because an error would leave a package half-installed.
warn_of_failed_start() {
    echo "warning: the agent exited at its start; see: journalctl -u esnode -n 20" >&2
}

# Otherwise these would show only when a second node joins, or as missing GPUs.
warn_of_host() {
    [ -d /run/systemd/system ] || return 0
    if systemctl --quiet is-active firewalld.service; then
        firewall-cmd --quiet --query-port=7947/udp 2> /dev/null ||
            echo "note: firewalld is active. For a cluster, run: firewall-cmd --permanent --add-port=7947/tcp --add-port=7947/udp && firewall-cmd --reload" >&2
    elif rules=$(LC_ALL=C ufw status 2> /dev/null); then
        case $rules in
            *7947*) ;;
            "Status: active"*) echo "note: ufw is active. For a cluster, run: ufw allow 7947" >&2 ;;
        esac
    fi
    if [ -e /proc/driver/nvidia/version ] && [ ! -e /dev/nvidiactl ]; then
        echo "warning: /dev/nvidiactl is missing, and the agent cannot create it. Run nvidia-smi as root, also at every boot" >&2
    fi
}

check_allow_jobs() {
    [ $# = 1 ] || die "allow-jobs takes no user. Run it alone, then: sudo usermod -aG esnode-users $2" 2
    [ "$(id -u)" = 0 ] || die "allow-jobs changes the service; run it as root" 4
    # When the agent's user changes, systemd gives that user every file in the state directory.
    if [ "$(stat -c %U /var/lib/esnode 2> /dev/null)" = esnode ]; then
        for job in /var/lib/esnode/jobs/*/; do
            [ ! -d "$job" ] || echo "warning: root now owns the files of the earlier job in $job" >&2
        done
    fi
}

prepare() {
    rm -f $stopped_marker
    if is_wheel; then copy_units; fi
    relink_units
    systemd-sysusers "$here/systemd/esnode.sysusers"
    join_video_group
    if_running daemon-reload
    if ! is_wheel && [ -f /etc/systemd/system/esnode.service ]; then
        echo "warning: /etc/systemd/system/esnode.service overrides the installed unit; remove it" >&2
    fi
}

case $action in
    install)
        prepare
        resume_drop_ins
        if is_masked; then exit 0; fi
        enable_agent
        if ! $was_stopped && ! may_start; then
            echo "note: policy-rc.d forbids starting the agent. Start it with: systemctl start esnode" >&2
            exit 0
        fi
        if_running restart esnode.service || warn_of_failed_start
        warn_of_host ;;
    allow-jobs)
        check_allow_jobs "$@"
        if is_wheel; then check_wheel; fi
        systemd-sysusers "$here/systemd/esnode.sysusers"
        install -D -m 644 -t $drop_ins "$here/systemd/control.conf"
        if_running daemon-reload
        keep_shared_memory
        if ! if_running try-restart esnode.service; then
            warn_of_failed_start
        elif [ -d /run/systemd/system ] && ! systemctl --quiet is-active esnode.service; then
            echo "warning: the agent is not running. Run: sudo systemctl start esnode" >&2
        fi
        echo "The agent is now set to run as root, and to start each job as the user who submits it."
        echo "To let a user submit jobs, run: sudo usermod -aG esnode-users USER" ;;
    upgrade)
        prepare
        # Creates the links that the earlier release did not have, such as that of Slurm's gate.
        if [ "$(systemctl is-enabled esnode.service 2> /dev/null)" = enabled ]; then enable_agent; fi
        restart=try-restart
        if $was_stopped; then restart=restart; fi
        is_masked || if_running $restart esnode.service || warn_of_failed_start ;;
    remove)
        rm -f $logind_settings
        # Disable the gate first: stopping it would also stop the services that require it.
        systemctl --quiet disable esnode-gate.service esnode.service
        if_running stop esnode-gate.service esnode-slurm-gate.service esnode.service esnode-power.socket \
            esnode-power.service esnode-shutdown.service
        if is_wheel; then delete_units; fi ;;
    *) die "usage: service.sh install|upgrade|remove|allow-jobs" 2 ;;
esac
