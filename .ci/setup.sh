# shellcheck shell=bash
# Sourced by `run` and `slow`: installs the programs that tests use, and the project into $venv.

# Programs for the interoperability and network tests, which skip without them.
if command -v apt-get >/dev/null && [ "$(id -u)" = 0 ]; then
    missing=()
    command -v promtool >/dev/null || missing+=(prometheus)
    command -v prometheus-node-exporter >/dev/null || missing+=(prometheus-node-exporter)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v bwrap >/dev/null || missing+=(bubblewrap)
    command -v shellcheck >/dev/null || missing+=(shellcheck)
    command -v prometheus-alertmanager >/dev/null || missing+=(prometheus-alertmanager)
    command -v snmpd >/dev/null || missing+=(snmpd)
    command -v mosquitto >/dev/null || missing+=(mosquitto)
    command -v slurmctld >/dev/null || missing+=(slurmctld slurmd slurm-client munge)
    command -v tmux >/dev/null || missing+=(tmux)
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
    if [ ${#missing[@]} -gt 0 ]; then
        apt-get update -qq
        # RUNLEVEL=1: install the programs without starting their services on our ports.
        RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
            "${missing[@]}" >/dev/null
    fi
fi

# For the Kubernetes, chart and workflow tests.
export KUBE_LOCAL_PREFIX=${KUBE_LOCAL_PREFIX:-${TMPDIR:-/tmp}/kube-local-programs}
PATH=$PATH:$KUBE_LOCAL_PREFIX/bin
if command -v micromamba >/dev/null && [ ! -x "$KUBE_LOCAL_PREFIX/bin/helm" ]; then
    micromamba create -q -y -p "$KUBE_LOCAL_PREFIX" -c conda-forge \
        kubernetes-server kubernetes-client kubernetes-helm etcd actionlint ||
        echo "Kubernetes is unavailable; its tests will skip" >&2
fi

venv=$(mktemp -d)/venv
trap 'rm -rf "$(dirname "$venv")"' EXIT

# For the container tests. Debian 12 packages the Docker client only together with its daemon.
if command -v micromamba >/dev/null && ! command -v docker >/dev/null; then
    micromamba create -q -y -p "$(dirname "$venv")/docker" --override-channels -c conda-forge docker-cli ||
        echo "The Docker client is unavailable; its tests will skip" >&2
    PATH=$PATH:$(dirname "$venv")/docker/bin
fi

# nvitop needs an older NVIDIA binding than ours, so it gets its own environment.
peers="$(dirname "$venv")/peers"
{ python3 -m venv "$peers" && "$peers/bin/pip" install -q nvitop nvitop-exporter; } &
apart=$!

# Real training programs run in an environment without esnode.
training=
if [ -z "${TRAINING_ENV:-}" ]; then
    export TRAINING_ENV=${venv%/*}/training
    .ci/training-env "$TRAINING_ENV" &
    training=$!
fi
export TORCH_PYTHON=$TRAINING_ENV/bin/python

python3 -m venv "$venv"
# The default editable mode would add 25 ms to each of thousands of test processes.
"$venv/bin/pip" install -q -e '.[dev,docs]' --config-settings editable_mode=compat
if [ -n "$training" ] && ! wait "$training"; then
    echo "PyTorch or a training framework is unavailable; their tests will skip" >&2
    unset TRAINING_ENV TORCH_PYTHON
fi
wait "$apart" || true
PATH=$PATH:$peers/bin
