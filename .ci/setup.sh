# shellcheck shell=bash
# Sourced by the other scripts: functions that install the project and the programs that tests use.
# PINS=off installs the newest dependencies instead of those in .ci/pins.

# Container images often set this. Each of thousands of processes would compile its imports.
unset PYTHONDONTWRITEBYTECODE

work=$(mktemp -d)
venv=$work/venv
# Not below $work, which the SSH tests hide in their mount namespace.
RELEASE_CACHE=$(mktemp -d)
export RELEASE_CACHE
temporary=("$work" "$RELEASE_CACHE")
trap 'rm -rf "${temporary[@]}"' EXIT

# Without links, because a version manager's path may be in a home that other users cannot enter.
python=$("python$(cat .python-version)" -c 'import os, sys; print(os.path.realpath(sys.executable))')

can_install_packages() {
    command -v apt-get >/dev/null && [ "$(id -u)" = 0 ]
}

# Installs Debian packages without starting their services, which would take our ports.
install_packages() (
    policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        trap 'rm -f $policy' EXIT
        printf '#!/bin/sh\nexit 101\n' >$policy
        chmod 755 $policy
    fi
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
)

# create_environment FOLDER PIN_FILE PIP_ARGUMENT...
create_environment() {
    local pins=(--constraint ".ci/pins/$2")
    [ "${PINS:-}" != off ] || pins=()
    "$python" -m venv "$1" && "$1/bin/pip" install -q "${pins[@]}" "${@:3}"
}

# install_project FOLDER [REQUIREMENT]
install_project() {
    # The default editable mode would add 25 ms to each of thousands of test processes.
    create_environment "$1" project.txt -e "${2:-.[dev,docs]}" --config-settings editable_mode=compat
}

# For the interoperability and network tests, which skip without these programs.
install_debian_programs() {
    can_install_packages || return 0
    local missing=()
    command -v promtool >/dev/null || missing+=(prometheus)
    command -v prometheus-node-exporter >/dev/null || missing+=(prometheus-node-exporter)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v bwrap >/dev/null || missing+=(bubblewrap)
    command -v shellcheck >/dev/null || missing+=(shellcheck)
    command -v prometheus-alertmanager >/dev/null || missing+=(prometheus-alertmanager)
    command -v snmpd >/dev/null || missing+=(snmpd)
    command -v mosquitto >/dev/null || missing+=(mosquitto)
    command -v slurmctld >/dev/null || missing+=(slurmctld slurmd slurm-client munge)
    command -v sudo >/dev/null || missing+=(sudo)
    command -v chromedriver >/dev/null || missing+=(chromium chromium-driver)
    command -v bindfs >/dev/null || missing+=(bindfs fuse3)
    command -v tmux >/dev/null || missing+=(tmux)
    command -v screen >/dev/null || missing+=(screen)
    [ -x /usr/sbin/sshd ] || missing+=(openssh-server openssh-client)
    [ -x /lib/nut/dummy-ups ] || missing+=(nut-server nut-client)
    command -v nft >/dev/null || missing+=(nftables)
    command -v podman >/dev/null || missing+=(podman)
    command -v crun >/dev/null || missing+=(crun)
    dpkg -s busybox-static >/dev/null 2>&1 || missing+=(busybox-static)
    command -v ipmi_sim >/dev/null || missing+=(openipmi)
    command -v ipmitool >/dev/null || missing+=(ipmitool)
    # For the NVML library of tests/support/fakes/nvml_library.
    command -v cc >/dev/null || missing+=(gcc)
    [ -e /usr/include/stdio.h ] || missing+=(libc6-dev)
    [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}"
}

install_conda_programs() {
    export KUBE_LOCAL_PREFIX=${KUBE_LOCAL_PREFIX:-${TMPDIR:-/tmp}/kube-local-programs}
    PATH=$PATH:$KUBE_LOCAL_PREFIX/bin
    command -v micromamba >/dev/null || return 0
    # For the Kubernetes, chart and workflow tests.
    if [ ! -x "$KUBE_LOCAL_PREFIX/bin/helm" ]; then
        micromamba create -q -y -p "$KUBE_LOCAL_PREFIX" -c conda-forge \
            kubernetes-server kubernetes-client kubernetes-helm etcd actionlint ||
            echo "Kubernetes is unavailable; its tests will skip" >&2
    fi
    if ! command -v ntfy >/dev/null; then
        micromamba create -q -y -p "$work/ntfy" --override-channels -c conda-forge ntfy ||
            echo "ntfy is unavailable; its tests will skip" >&2
        PATH=$PATH:$work/ntfy/bin
    fi
    # For the container tests. Debian 12 packages the Docker client only together with its daemon.
    if ! command -v docker >/dev/null; then
        micromamba create -q -y -p "$work/docker" --override-channels -c conda-forge docker-cli ||
            echo "The Docker client is unavailable; its tests will skip" >&2
        PATH=$PATH:$work/docker/bin
    fi
}

install_programs() {
    # Real training programs run in an environment without esnode.
    local training='' variant=pinned
    [ "${PINS:-}" != off ] || variant=newest
    if [ -z "${TRAINING_ENV:-}" ]; then
        export TRAINING_ENV=$work/training
        PYTHON=$python .ci/training-env "$TRAINING_ENV" $variant &
        training=$!
    fi
    export TORCH_PYTHON=$TRAINING_ENV/bin/python

    install_debian_programs
    install_conda_programs
    # nvitop needs an older NVIDIA binding than ours, so it gets its own environment.
    create_environment "$work/nvitop" nvitop.txt nvitop nvitop-exporter ||
        echo "nvitop is unavailable; its test will skip" >&2
    PATH=$PATH:$work/nvitop/bin

    if [ -n "$training" ] && ! wait "$training"; then
        echo "PyTorch or a training framework is unavailable; their tests will skip" >&2
        unset TRAINING_ENV TORCH_PYTHON
    fi
}
