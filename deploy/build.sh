#!/usr/bin/env bash
# Builds the wheel, and a tar.gz, deb and rpm with their own Python, plus SHA256SUMS.
#
#   deploy/build.sh [--arch amd64|arm64]... [--format tar|deb|rpm]... [--out DIR] [--fast]
#
# The default is every architecture and format, in dist/. --fast compresses less.
# Needs git, micromamba, dpkg-deb (for deb) and rpmbuild (for rpm); neither root nor an emulator.
set -euo pipefail
umask 022

PYTHON=3.12
PREFIX=/usr/lib/esnode
repository=$(cd "$(dirname "$0")/.." && pwd)
packaging=$repository/deploy/packaging
out=$repository/dist arches=() formats=() level=6

die() { echo "build.sh: $*" >&2; exit 2; }
step() { echo "[${SECONDS}s] $*" >&2; }
need() { command -v "$1" > /dev/null || die "$1 is not installed"; }
build_python() { "$work/tools/bin/python" -I "$@"; }
pip() { build_python -m pip --quiet --disable-pip-version-check "$@"; }
conda_python() { micromamba create --quiet --yes --override-channels -c conda-forge "$@" "python=$PYTHON"; }

build_wheel() {  # from a copy, so that stale files in build/ cannot get in
    mkdir "$work/source"
    git -C "$repository" ls-files -z --cached --others --exclude-standard |
        tar -C "$repository" --null --ignore-failed-read -T - -c | tar -C "$work/source" -x
    pip wheel --no-deps --wheel-dir "$work/out" "$work/source"
    wheel=$(echo "$work"/out/*.whl)
    version=$(basename "$wheel" | cut -d- -f2)
}

add_python() {
    local full=$work/$arch/conda python=$bundle/python library package
    # Without relocation, OpenSSL would load its configuration from the temporary build directory.
    conda_python --prefix "$full" --platform "$conda_platform" --relocate-prefix "$PREFIX/python" --no-pyc
    mkdir -p "$python"/{bin,lib,ssl} "$bundle/licenses"
    cp "$full/bin/python$PYTHON" "$python/bin/python3"
    cp "$full/ssl/cacert.pem" "$python/ssl/"
    cp -a "$full/lib/python$PYTHON" "$python/lib/"
    (cd "$python/lib/python$PYTHON" && rm -rf site-packages config-* ensurepip idlelib lib2to3 test \
        tkinter turtle* lib-dynload/{_curses,_test,_tkinter,nis,readline}*)
    # Copy the shared libraries that the remaining binaries name, and then the ones those name.
    for _ in 1 2 3; do
        grep -rahoE 'lib[a-z0-9_+]+\.so(\.[0-9]+)*' "$python/bin" "$python/lib" \
            --include=python3 --include='*.so*' | sort -u > "$work/libraries"
        while read -r library; do
            if [ -e "$full/lib/$library" ]; then cp -uL "$full/lib/$library" "$python/lib/"; fi
        done < "$work/libraries"
    done
    sed -n 's/.*"extracted_package_dir": "\(.*\)".*/\1/p' "$full"/conda-meta/*.json | while read -r package; do
        if [ -d "$package/info/licenses" ]; then cp -r "$package/info/licenses" "$bundle/licenses/${package##*/}"; fi
    done
}

add_esnode() {
    local site=$bundle/python/lib/python$PYTHON/site-packages platforms=() tag script
    for tag in 2014 _2_{17..28}; do platforms+=(--platform "manylinux${tag}_$machine"); done
    pip install --root-user-action ignore --no-compile --only-binary :all: "${platforms[@]}" \
        --target "$site" "${wheel}[html,meters]"
    mkdir "$bundle/bin" "$bundle/python/scripts"
    for script in "$site"/bin/esnode*; do
        tail -n +2 "$script" > "$bundle/python/scripts/${script##*/}"
        install "$packaging/launcher.sh" "$bundle/bin/${script##*/}"
    done
    mv "$site"/share/esnode/{systemd,slurm} "$bundle/"
    chmod 755 "$bundle/slurm/prolog.sh"
    rm -r "${site:?}"/{bin,share} "$site"/esnode-*/direct_url.json
    install "$packaging/service.sh" "$bundle/"
    cp "$repository/LICENSE" "$bundle/"
    # Hash-based bytecode stays valid when a package manager changes timestamps.
    find "$bundle" -name __pycache__ -prune -exec rm -r {} +
    build_python -W ignore -m compileall -q -j 0 --invalidation-mode checked-hash -s "$root" -p / "$bundle/python/lib"
    chmod -R go-w,a+rX "$bundle"
}

add_system_files() {
    local command
    mkdir -p "$root"/{etc/esnode,usr/bin,usr/lib/systemd/system}
    for command in "$bundle"/bin/*; do ln -sr "$command" "$root/usr/bin/"; done
    cp "$bundle"/systemd/*.{service,socket} "$root/usr/lib/systemd/system/"
}

pack_tar() {
    tar -C "$bundle/.." --owner 0 --group 0 --sort name -c esnode |
        gzip -n "-$level" > "$work/out/esnode-$version-linux-$arch.tar.gz"
}

pack_deb() {
    cp -r "$packaging/debian" "$root/DEBIAN"
    sed -i "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@SIZE@/$(du -sk "$root" | cut -f1)/" "$root/DEBIAN/control"
    dpkg-deb --root-owner-group -Zgzip "-z$level" --build "$root" "$work/out/esnode_${version}_$arch.deb" > /dev/null
    rm -r "$root/DEBIAN"
}

pack_rpm() {
    rpmbuild --quiet -bb --target "$machine-linux" --define "_topdir $work/rpm" \
        --define "_binary_payload w$level.gzdio" --define "_buildhost localhost" \
        --define "esnode_version $version" --define "esnode_root $root" "$packaging/esnode.spec"
    mv "$work/rpm/RPMS/$machine"/*.rpm "$work/out/"
}

while (($#)); do
    case "$1 ${2:-}" in
        "--arch amd64" | "--arch x86_64") arches+=(amd64); shift ;;
        "--arch arm64" | "--arch aarch64") arches+=(arm64); shift ;;
        "--format tar" | "--format deb" | "--format rpm") formats+=("$2"); shift ;;
        "--out "?*) out=$2; shift ;;
        "--fast "*) level=1 ;;
        "--help "* | "-h "*) sed -n '2,7s/^# \?//p' "$0"; exit ;;
        *) die "invalid option: $1 ${2:-}; see --help" ;;
    esac
    shift
done
((${#arches[@]})) || arches=(amd64 arm64)
((${#formats[@]})) || formats=(tar deb rpm)
need git
need micromamba
[[ ${formats[*]} != *deb* ]] || need dpkg-deb
[[ ${formats[*]} != *rpm* ]] || need rpmbuild
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

step "building the wheel"
conda_python --prefix "$work/tools" --no-pyc pip
build_wheel
for arch in "${arches[@]}"; do
    case $arch in
        amd64) machine=x86_64 conda_platform=linux-64 ;;
        arm64) machine=aarch64 conda_platform=linux-aarch64 ;;
    esac
    root=$work/$arch/root
    bundle=$root$PREFIX
    step "$arch: bundling Python $PYTHON"
    add_python
    step "$arch: installing esnode $version"
    add_esnode
    add_system_files
    for format in "${formats[@]}"; do
        step "$arch: packing the $format"
        "pack_$format"
    done
done
cp "$work"/out/* "$repository/deploy/install.sh" "$out/"
(cd "$out" && sha256sum esnode[-_]* install.sh > SHA256SUMS && du -h esnode[-_]*)
step "done: $out"
