#!/bin/sh
# Runs before an upgrade replaces esnode's files.
# A job that 0.11.0 started has `docker` and `podman` wrappers that run a file of the installation.
# Without that file, they would pass `--gpus all` on, and the container would get other jobs' GPUs.
# This makes them refuse instead, until the new agent rewrites them at its start.
set -e
refusal='echo "esnode: cannot select the GPUs of this job during an upgrade. Retry when the agent runs." >&2; exit 125'
configured=$(sed -n 's/^ESNODE_STATE_DIR=//p' /etc/esnode/esnode.env 2> /dev/null | tr -d "\"'" | tail -n 1)
for wrappers in "${ESNODE_STATE_DIR:-${configured:-/var/lib/esnode}}"/jobs/*/bin; do
    for wrapper in "$wrappers/docker" "$wrappers/podman"; do
        if [ -L "$wrappers" ] || [ -L "$wrapper" ] || [ ! -f "$wrapper" ]; then continue; fi
        if grep -q 'in_script\.py' "$wrapper" && ! grep -q 'exit 125' "$wrapper"; then
            sed -i "/^esac\$/i $refusal" "$wrapper"
        fi
    done
done
