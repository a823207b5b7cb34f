#!/usr/bin/env bash
# Packs the hardware tier for a machine without a network or our Python: pack.sh FILE.tar.xz
# The archive has the package of this checkout, whose NVML binding is made read-only, and the tests.
# Needs what deploy/build.sh needs, and xz. The archive is for this machine's architecture.
set -euo pipefail

if [ $# != 1 ] || [[ $1 != *.tar.xz ]] || [ ! -d "$(dirname "$1")" ]; then
    echo "Usage: tests/e2e/hardware/pack.sh FILE.tar.xz, in a folder that exists" >&2
    exit 2
fi
archive=$(realpath "$1")
cd "$(dirname "$0")/../../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/esnode-hardware

deploy/build.sh --fast --format tar --arch "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')" --out "$work/dist"
mkdir -p "$root/bin"
tar -C "$root" --strip-components 1 -xf "$work/dist/esnode-core-linux-$(uname -m).tar.gz" esnode/python esnode/licenses esnode/LICENSE
python=$root/python/bin/python3
site=$("$python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')

echo "Adding the tests" >&2
install=(python3 -m pip --python "$python" install --quiet --no-compile --no-warn-script-location --root-user-action ignore)
"${install[@]}" --constraint .ci/pins/project.txt pytest pytest-trio hypothesis
# Without its dependencies, because nvitop would bring another binding.
"${install[@]}" --no-deps --constraint .ci/pins/nvitop.txt nvitop nvitop-exporter
"$python" tests/support/harness/gpu_machines/read_only_nvml.py "$site/pynvml.py"
git ls-files -z --cached --others --exclude-standard pyproject.toml tests/{__init__,conftest}.py \
    tests/compat/{__init__,release}.py tests/e2e/{__init__.py,hardware} tests/support |
    tar --null -T - -c | tar -C "$root" -x

cat >"$root/bin/nvitop-exporter" <<'SCRIPT'
#!/bin/sh
exec "$(dirname "$0")/../python/bin/python3" -m nvitop_exporter "$@"
SCRIPT
cat >"$root/run" <<'SCRIPT'
#!/bin/sh
root=$(dirname "$(readlink -f "$0")")
unset PYTHONHOME PYTHONDONTWRITEBYTECODE
export PATH="$root/bin:$PATH" PYTHONPATH="$root" PYTHONNOUSERSITE=1
exec "$root/python/bin/python3" -P -m tests.e2e.hardware "$@"
SCRIPT
chmod +x "$root/run" "$root/bin/nvitop-exporter"

echo "Compressing" >&2
# Debug symbols are a quarter of the archive.
if command -v strip >/dev/null; then
    strip --strip-unneeded "$python" "$root"/python/lib/*.so* "$site"/../lib-dynload/*.so
fi
tar -C "$work" --owner 0 --group 0 --exclude __pycache__ -c esnode-hardware | xz -2 -T0 >"$archive"
echo "Copy $archive ($(du -h "$archive" | cut -f1)) to the GPU machine, and run there:"
echo "    tar -xf ${archive##*/} && esnode-hardware/run"
