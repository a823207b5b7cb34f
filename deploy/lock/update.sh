#!/usr/bin/env bash
# Locks what build.sh downloads to the newest versions, with their hashes. Needs micromamba, uv and jq.
# The locks name no registry, so that a build can use a mirror.
set -euo pipefail
cd "$(dirname "$0")"

PYTHON=$(cat ../../.python-version)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for platform in linux-64 linux-aarch64 osx-arm64 win-64; do
    CONDA_OVERRIDE_GLIBC=2.28 CONDA_OVERRIDE_OSX=13.0 micromamba create --dry-run --json --yes --override-channels \
        -c conda-forge --prefix "$work/none" --platform $platform "python=$PYTHON" |
        jq -r '.actions.LINK[] | select(.name | IN("pip", "setuptools", "wheel", "packaging") | not)
            | "\(.subdir)/\(.fn)#\(.sha256)"' | LC_ALL=C sort > "$work/python-$platform.txt"
done
compile() { uv pip compile --quiet --universal --python-version "$PYTHON" --generate-hashes --no-header --no-annotate "$@"; }
compile ../../pyproject.toml --extra meters > "$work/requirements.txt"
printf '%s\n' distlib setuptools uv | compile - > "$work/tools.txt"
cp "$work"/*.txt .
