#!/usr/bin/env bash
# Builds the wheel and sdist, and packages with their own Python, plus SBOMs and SHA256SUMS.
#
#   deploy/build.sh [--arch amd64|arm64]... [--format tar|deb|rpm|windows|macos]... [--out DIR] [--fast]
#                   [--release-url URL]
#
# The default is every architecture and format, in dist/. --arch is for Linux. --fast compresses less.
# With --release-url, install.sh needs no SOURCE: it downloads from URL/vVERSION.
# Downloads must match deploy/lock. For mirrors, set CONDA_FORGE_URL, PIP_INDEX_URL and UV_DEFAULT_INDEX.
# Needs Linux, git, micromamba, dpkg-deb (for deb) and rpmbuild (for rpm); neither root nor an emulator.
set -euo pipefail
umask 022
export LC_ALL=C.UTF-8 TZ=UTC

PREFIX=/usr/lib/esnode
repository=$(cd "$(dirname "$0")/.." && pwd)
PYTHON=$(cat "$repository/.python-version")
packaging=$repository/deploy/packaging lock=$repository/deploy/lock
out=$repository/dist arches=() formats=() level=6 release_url=''

die() { echo "build.sh: $*" >&2; exit 2; }
step() { echo "[${SECONDS}s] $*" >&2; }
need() { command -v "$1" > /dev/null || die "$1 is not installed"; }
wants() { [[ " ${formats[*]} " == *" $1 "* ]]; }
build_python() { "$work/tools/bin/python" -I "$@"; }
uv_install() { "$work/tools/bin/uv" pip install --quiet --no-config --python "$work/tools/bin/python" --no-deps --link-mode copy "$@"; }
fix_times() { find "$1" -exec touch --no-dereference --date "@$SOURCE_DATE_EPOCH" {} +; }
conda_packages() { sed -n 's/.*"extracted_package_dir": "\(.*\)".*/\1/p' "$conda"/conda-meta/*.json; }

conda_python() {  # PLATFORM OPTION...
    { echo @EXPLICIT; sed "s|^|${CONDA_FORGE_URL:-https://conda.anaconda.org/conda-forge}/|" "$lock/python-$1.txt"; } > "$work/conda.txt"
    micromamba create --quiet --yes --no-pyc --file "$work/conda.txt" --platform "$@" > /dev/null ||
        die "cannot install deploy/lock/python-$1.txt: a download failed, or its checksum differs"
}

archive() {  # DIRECTORY NAME
    fix_times "$1"
    tar -C "$1/.." --format gnu --owner 0 --group 0 --numeric-owner --sort name --hard-dereference -c "${1##*/}" |
        gzip -n "-$level" > "$work/out/$2"
}

install_tools() {
    conda_python "linux-$(uname -m | sed s/x86_64/64/)" --prefix "$work/tools"
    build_python -m ensurepip --default-pip > /dev/null 2>&1
    build_python -m pip install --quiet --disable-pip-version-check --root-user-action ignore --no-compile \
        --require-hashes --requirement "$lock/tools.txt"
    uv_install --require-hashes --requirement "$lock/requirements.txt"
}

build_source() {  # from a copy, so that stale files in build/ cannot get in
    mkdir "$work"/{source,sdist,out}
    git -C "$repository" ls-files -z --cached --others --exclude-standard |
        tar -C "$repository" --null --ignore-failed-read -T - -c | tar -C "$work/source" -x --no-same-owner
    chmod -R u=rwX,go=rX "$work/source"
    (cd "$work/source" && build_python -c \
        "from setuptools.build_meta import *; build_sdist('$work/sdist'); build_wheel('$work/out')" > /dev/null)
    wheel=$(echo "$work"/out/*.whl)
    version=$(basename "$wheel" | cut -d- -f2)
    tar -C "$work/sdist" -xf "$work"/sdist/*.tar.gz  # setuptools' archive has the time of the build in it
    archive "$work/sdist/esnode-$version" "esnode-$version.tar.gz"
    uv_install "$wheel"
    "$work/tools/bin/uv" pip check --quiet --python "$work/tools/bin/python" ||
        die "deploy/lock does not satisfy pyproject.toml; run deploy/lock/update.sh"
    build_python "$packaging/shared_files.py" "$work/share"
}

start_bundle() {  # NAME PLATFORM OPTION...
    local package
    step "$1: bundling Python $PYTHON and esnode $version"
    target=$1 root=$work/$1/root conda=$work/$1/conda
    bundle=$root$PREFIX python=$root$PREFIX/python
    conda_python "${@:2}" --prefix "$conda"
    mkdir -p "$python" "$bundle/licenses"
    conda_packages | while read -r package; do
        if [ -d "$package/info/licenses" ]; then cp -r "$package/info/licenses" "$bundle/licenses/${package##*/}"; fi
    done
    cp "$repository/LICENSE" "$bundle/"
}

add_standard_library() {  # FROM TO
    cp -a "$1" "$2"
    (cd "$2" && rm -rf site-packages config-* ensurepip idlelib lib2to3 test tkinter turtle* venv/scripts \
        lib-dynload/{_curses,_test,_tkinter,nis,readline}*)
}

add_libraries() {  # PATTERN FROM TO: copies the shared libraries that the binaries name, and then the ones those name
    local library
    for _ in 1 2 3; do
        grep -rahoE "$1" "$python" --include=python3 --include='*.'{so*,dylib,pyd,dll} | sort -u > "$work/libraries"
        while read -r library; do
            if [ -e "$2/$library" ]; then cp -uL "$2/$library" "$3/"; fi
        done < "$work/libraries"
    done
}

add_unix_python() {  # FROM
    mkdir "$python"/{bin,lib,ssl}
    cp "$1/bin/python$PYTHON" "$python/bin/python3"
    cp "$1/ssl/cacert.pem" "$python/ssl/"
    add_standard_library "$1/lib/python$PYTHON" "$python/lib/python$PYTHON"
    add_libraries 'lib[a-z0-9_+]+(\.so(\.[0-9]+)*|(\.[0-9]+)*\.dylib)' "$1/lib" "$python/lib"
    site=$python/lib/python$PYTHON/site-packages
}

add_esnode() {  # WHEEL_PLATFORM
    local options=(--target "$site" --python-platform "$1" --only-binary :all:)
    uv_install "${options[@]}" --require-hashes --requirement "$lock/requirements.txt"
    uv_install "${options[@]}" "$wheel"
    # These name the build directory or its time.
    rm -f "$site"/.lock "$site"/*.dist-info/{direct_url.json,uv_cache.json}
    sed -i -E '/^bin\/|direct_url\.json|uv_cache\.json/d' "$site"/*.dist-info/RECORD
}

add_unix_commands() {
    local script
    mkdir "$bundle/bin" "$python/scripts"
    for script in "$site"/bin/esnode*; do
        tail -n +2 "$script" > "$python/scripts/${script##*/}"
        install "$packaging/launcher.sh" "$bundle/bin/${script##*/}"
    done
    cp -r "$work/share" "$bundle/"
}

finish_bundle() {
    rm -r "${site:?}"/{bin,share}
    build_python "$packaging/sbom.py" "$conda" "$python" "$target" > "$bundle/sbom.cdx.json"
    cp "$bundle/sbom.cdx.json" "$work/out/esnode-$version-$target.cdx.json"
    # Hash-based bytecode stays valid when a package manager changes timestamps. In parallel, it would vary.
    find "$bundle" -name __pycache__ -prune -exec rm -r {} +
    build_python -W ignore -m compileall -q --invalidation-mode checked-hash -s "$root" -p / "$python"
    chmod -R u=rwX,go=rX "$bundle"
}

build_linux() {  # ARCH MACHINE CONDA_PLATFORM
    local arch=$1 machine=$2 command format
    # Without relocation, OpenSSL would load its configuration from the temporary build directory.
    start_bundle "linux-$arch" "$3" --relocate-prefix "$PREFIX/python"
    add_unix_python "$conda"
    add_esnode "$machine-manylinux_2_28"
    add_unix_commands
    mv "$site"/share/esnode/{systemd,slurm,snakemake} "$bundle/"
    chmod 755 "$bundle/slurm/prolog.sh" "$bundle"/snakemake/esnode-*
    install "$packaging/service.sh" "$bundle/"
    # A package's files do not exist yet when this script runs, so it must be complete in itself.
    cat "$packaging"/{stop-agent,take-over}.sh > "$work/before-unpack.sh"
    finish_bundle
    mkdir -p "$root"/{etc/esnode,usr/bin,usr/lib/systemd/system,usr/share/doc/esnode}
    for command in "$bundle"/bin/*; do install "$packaging/command.sh" "$root/usr/bin/${command##*/}"; done
    cp "$bundle"/systemd/*.{service,socket} "$root/usr/lib/systemd/system/"
    cp -r "$work/share" "$root/usr/"
    cp "$work"/source/{README.md,CHANGELOG.md,docs/upgrade*.md,LICENSE} "$root/usr/share/doc/esnode/"
    for format in tar deb rpm; do
        if wants $format; then step "$target: packing the $format"; "pack_$format"; fi
    done
}

pack_tar() {
    archive "$bundle" "esnode-$version-linux-$arch.tar.gz"
    cp "$work/out/esnode-$version-linux-$arch.tar.gz" "$work/out/esnode-core-linux-$machine.tar.gz"
}

pack_deb() {
    local size_kib
    size_kib=$(find "$root" -type f -printf '%s\n' | awk '{ total += int($1 / 1024) + 1 } END { print total }')
    mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
    cp -r "$work/source/deploy/packaging/debian" "$root/DEBIAN"
    install "$work/before-unpack.sh" "$root/DEBIAN/preinst"
    sed -i "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@SIZE@/$size_kib/" "$root/DEBIAN/control"
    fix_times "$root"
    dpkg-deb --root-owner-group -Zgzip "-z$level" --build "$root" "$work/out/esnode_${version}_$arch.deb" > /dev/null
    rm -r "$root/DEBIAN"
    mv "$root"/usr/share/zsh/{vendor-completions,site-functions}
}

pack_rpm() {
    fix_times "$root"
    rpmbuild --quiet -bb --target "$machine-linux" --define "_topdir $work/rpm" \
        --define "_binary_payload w$level.gzdio" --define "_buildhost localhost" \
        --define "use_source_date_epoch_as_buildtime 1" --define "clamp_mtime_to_source_date_epoch 1" \
        --define "esnode_version $version" --define "esnode_root $root" \
        --define "esnode_before_unpack $work/before-unpack.sh" "$packaging/esnode.spec"
    mv "$work/rpm/RPMS/$machine"/*.rpm "$work/out/"
}

build_macos() {
    local package original=$work/macos-original
    start_bundle macos-aarch64 osx-arm64
    # Installing edits paths into the binaries, which breaks the signatures that Apple silicon requires.
    mkdir "$original"
    conda_packages | while read -r package; do cp -a "$package/." "$original"; done
    add_unix_python "$original"
    add_esnode aarch64-apple-darwin
    add_unix_commands
    finish_bundle
    archive "$bundle" "esnode-core-$target.tar.gz"
}

build_windows() {
    start_bundle windows-x86_64 win-64
    cp -r "$conda"/{DLLs,python.exe,python3*.dll,vcruntime140*.dll} "$python/"
    # `instrumented` holds the profiling build's copies of the modules. One of them names the build directory.
    rm -rf "$python"/DLLs/{_test*,_ctypes_test*,_tkinter*,instrumented}
    add_standard_library "$conda/Lib" "$python/Lib"
    # Windows 10 and later have the C runtime.
    rm -f "$conda"/Library/bin/{api-ms-*,ucrtbase.dll}
    add_libraries '[A-Za-z0-9_-]+\.dll' "$conda/Library/bin" "$python"
    site=$python/Lib/site-packages
    add_esnode x86_64-pc-windows-msvc
    finish_bundle
    build_python "$packaging/windows_zip.py" "$bundle" "$work/out/esnode-core-$target.zip" "$level"
}

while (($#)); do
    case "$1 ${2:-}" in
        "--arch amd64" | "--arch x86_64") arches+=(amd64); shift ;;
        "--arch arm64" | "--arch aarch64") arches+=(arm64); shift ;;
        "--format "tar | "--format "deb | "--format "rpm | "--format "windows | "--format "macos) formats+=("$2"); shift ;;
        "--out "?*) out=$2; shift ;;
        "--release-url "?*) release_url=${2%/}; shift ;;
        "--fast "*) level=1 ;;
        "--help "* | "-h "*) sed -n '2,10s/^# \?//p' "$0"; exit ;;
        *) die "invalid option: $1 ${2:-}; see --help" ;;
    esac
    shift
done
((${#arches[@]})) || arches=(amd64 arm64)
((${#formats[@]})) || formats=(tar deb rpm windows macos)
[[ $release_url =~ ^(https?://[][A-Za-z0-9._~:/@%+-]+)?$ ]] || die "--release-url must be an http or https URL without a query"
need git
need micromamba
! wants deb || need dpkg-deb
! wants rpm || need rpmbuild
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repository" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

step "building the wheel and the sdist"
install_tools
build_source
if wants tar || wants deb || wants rpm; then
    [[ ${arches[*]} != *amd64* ]] || build_linux amd64 x86_64 linux-64
    [[ ${arches[*]} != *arm64* ]] || build_linux arm64 aarch64 linux-aarch64
fi
! wants macos || build_macos
! wants windows || build_windows
sed "s|^RELEASE_URL='' RELEASE_VERSION=''$|RELEASE_URL='$release_url' RELEASE_VERSION='$version'|" \
    "$repository/deploy/install.sh" > "$work/out/install.sh"
chmod 755 "$work/out/install.sh"
cp "$work"/out/* "$out/"
(cd "$out" && sha256sum esnode[-_]* install.sh > SHA256SUMS && du -h esnode[-_]*)
step "done: $out"
