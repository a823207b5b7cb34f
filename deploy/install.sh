#!/bin/sh
# Installs, upgrades or uninstalls esnode from the tar.gz that build.sh makes.
set -eu
umask 022

# build.sh writes these into a release's copy.
RELEASE_URL='' RELEASE_VERSION=''

usage() {
    cat << 'END'
Usage: install.sh [OPTIONS] [SOURCE]
       install.sh [OPTIONS] --uninstall

SOURCE is an esnode tar.gz, or a directory of them, as a path or URL. The archive is verified
against the SHA256SUMS beside it. The install.sh of a release needs no SOURCE.
An upgrade stops the agent and starts it again; jobs and power caps stay.
A damaged installation is repaired.

  --version VERSION  Version to install; required if SOURCE offers several
  --sha256 HASH      Expected checksum of the archive, instead of SHA256SUMS
  --no-service       Install only the commands: no user, systemd units or restart
  --dry-run          Download and verify, then print the changes without making them
  --root DIR         Install into the system image at DIR, without enabling the service
  --uninstall        Remove esnode, but keep its configuration and state
END
}

die() { echo "install.sh: $1" >&2; exit "${2:-1}"; }
run() { if $dry_run; then echo "would run: $*"; else "$@"; fi; }
finish() { if $dry_run; then echo "Dry run: nothing was changed."; else echo "$1"; fi; }
service() { [ -n "$root" ] || run "$bundle/service.sh" "$1"; }
checksum() { if command -v sha256sum > /dev/null; then sha256sum; else shasum -a 256; fi; }

fetch() {
    case $1 in
        http://* | https://*)
            if command -v curl > /dev/null; then
                curl --fail --silent --show-error --location --connect-timeout 30 --output "$2" "$1"
            else
                wget --quiet --timeout 30 --output-document "$2" "$1"
            fi ;;
        *) cp -- "${1#file://}" "$2" 2> /dev/null ;;
    esac
}

# Sets directory, name and sha256.
select_archive() {
    case $system/$(uname -m) in
        Linux/x86_64) arch=amd64 name=${version:+esnode-$version-linux-amd64.tar.gz} ;;
        Linux/aarch64) arch=arm64 name=${version:+esnode-$version-linux-arm64.tar.gz} ;;
        Darwin/arm64) arch=arm64 name=esnode-core-macos-aarch64.tar.gz ;;
        *) die "no archive exists for $system on $(uname -m); install the wheel, or the zip on Windows" ;;
    esac
    case $source in
        *.deb | *.rpm | *.whl) die "install $source with its package manager, or pass the tar.gz" 2 ;;
        *.tar.gz) directory=$(dirname -- "$source") name=${source##*/} ;;
        *) directory=${source%/} ;;
    esac
    if [ -n "$name" ] && [ -n "$sha256" ]; then return; fi
    fetch "$directory/SHA256SUMS" "$work/sums" ||
        die "cannot read $directory/SHA256SUMS; check SOURCE and --version, or pass the archive with --sha256"
    if [ -z "$name" ]; then
        name=$(grep -o "esnode-[^ /]*-linux-$arch\.tar\.gz$" "$work/sums") ||
            die "$directory/SHA256SUMS lists no archive for $arch"
        [ "$(echo "$name" | wc -l)" -eq 1 ] || die "$directory has several versions; pass --version" 2
    fi
    : "${sha256:=$(awk -v name="$name" '$2 == name || $2 == "*" name { print $1 }' "$work/sums")}"
    [ -n "$sha256" ] || die "$directory/SHA256SUMS does not list $name"
}

# A dry run does not start the archive's program, so it relies on the file name.
check_name() {
    case $name in
        esnode-"$version"-linux-"$arch".tar.gz) ;;
        esnode-*-linux-"$arch".tar.gz) [ -z "$version" ] || die "$name is not version $version" ;;
        esnode-*-linux-a??64.tar.gz) die "$name is for another architecture; this host needs $arch" ;;
    esac
}

download() {
    echo "Fetching $name"
    fetch "$directory/$name" "$work/archive" || die "cannot read $directory/$name"
    actual=$(checksum < "$work/archive" | cut -d' ' -f1)
    [ "$actual" = "$sha256" ] ||
        die "checksum mismatch for $name: expected $sha256, got $actual. Nothing was changed"
}

check_version() {
    found=$("$1/bin/esnode" --version) ||
        die "$name does not run here; it must be for $arch, and needs glibc 2.28 or macOS 13. Nothing was changed"
    found=${found##* }
    [ "${version:-$found}" = "$found" ] || die "$name contains version $found, not $version"
}

# An agent cannot start jobs once its files have been replaced. Jobs keep running, and power caps stay.
stop_agent() {
    if [ -n "$root" ] || ! $with_service || [ ! -d /run/systemd/system ]; then return; fi
    systemctl --quiet is-active esnode.service || return 0
    [ "$(systemctl is-enabled esnode.service)" != masked ] || return 0
    is_agent_stopped=true
    run systemctl stop esnode.service
}

start_agent() {
    $is_agent_stopped || return 0
    is_agent_stopped=false
    run systemctl start esnode.service ||
        echo "warning: the agent exited at its start; see: journalctl -u esnode -n 20" >&2
}

# The installed version is replaced only after the new one has been unpacked and has run.
replace_bundle() {
    run rm -rf "$bundle.new" "$bundle.old"
    run mkdir -p "$bundle.new"
    run tar -xzf "$work/archive" -C "$bundle.new" --strip-components 1 --no-same-owner
    $dry_run || check_version "$bundle.new"
    run touch "$bundle.new/$MARKER"
    stop_agent
    if [ -d "$bundle" ]; then run mv "$bundle" "$bundle.old"; fi
    run mv "$bundle.new" "$bundle"
    run rm -rf "$bundle.old"
}

is_intact() {
    [ "$(cat "$bundle/$MARKER" 2> /dev/null)" = "$sha256 service=$with_service" ] || return
    "$root/usr/local/bin/esnode" --version > /dev/null 2>&1 || return
    [ "$system" != Linux ] || is_command "$root/usr/local/bin/esnode" || return
    if $with_service; then for unit in $UNITS; do [ -e "$units/$unit" ] || return; done; fi
}

write_command() {
    rm -f "$1"  # an earlier version's link leads into the bundle
    # A script and not a link: under SELinux, a service that starts from /usr/lib can open no GPU.
    cat > "$1" << END
#!/bin/sh
$COMMAND_MARK
self=\$(readlink -f "\$0")
exec "\${self%/*}/$(realpath --relative-to "${1%/*}" "$bundle")/bin/${1##*/}" "\$@"
END
    chmod 755 "$1"
}

is_command() { grep -Fqsx "$COMMAND_MARK" "$1"; }

add_links() {
    for path in $LINKS; do
        if ! $dry_run && [ ! -e "$bundle/$path" ]; then continue; fi
        run mkdir -p "$root/usr/local/${path%/*}"
        case $system/$path in
            Linux/bin/*) run write_command "$root/usr/local/$path" ;;
            *) run ln "$link_options" "$bundle/$path" "$root/usr/local/$path" ;;
        esac
    done
}

install_esnode() {
    select_archive
    if $dry_run; then check_name; fi
    action=install
    if [ -e "$units/esnode.service" ] && [ -e "$bundle/service.sh" ]; then action=upgrade; fi
    if is_intact; then
        check_version "$bundle"
        echo "esnode $found is already installed."
        return
    fi
    download
    replace_bundle
    add_links
    run mkdir -p "$root/etc/esnode"
    if $with_service; then
        run mkdir -p "$units"
        run cp "$bundle"/systemd/*.service "$bundle"/systemd/*.socket "$units/"
        service $action
        start_agent
    fi
    # Written last, so that an interrupted installation is repeated.
    $dry_run || echo "$sha256 service=$with_service" > "$bundle/$MARKER"
    finish "Installed esnode ${found:-}. Check this node with: esnode diagnostics"
}

# Runs nothing from the bundle, which may be damaged.
remove_units() {
    if [ -z "$root" ] && command -v systemctl > /dev/null; then
        # Disable the gate first: stopping it would also stop the services that require it.
        run systemctl --quiet disable esnode-gate.service esnode.service || true
        # shellcheck disable=SC2086
        if [ -d /run/systemd/system ]; then run systemctl stop $UNITS || true; fi
    fi
    for unit in $UNITS; do run rm -f "$units/$unit"; done
    if [ -z "$root" ] && [ -d /run/systemd/system ]; then run systemctl daemon-reload; fi
}

uninstall_esnode() {
    if [ ! -d "$bundle" ] && [ ! -e "$units/esnode.service" ]; then
        echo "esnode is not installed."
        return
    fi
    if [ -e "$units/esnode.service" ]; then remove_units; fi
    for path in $LINKS; do
        path=$root/usr/local/$path
        if [ -L "$path" ] || is_command "$path"; then run rm "$path"; fi
    done
    run rm -rf "$bundle"
    finish "Uninstalled esnode. Kept /etc/esnode and /var/lib/esnode*; power limits stay until a reboot."
}

UNITS='esnode-gate.service esnode-slurm-gate.service esnode.service esnode-power.socket
    esnode-power.service esnode-shutdown.service'
LINKS='bin/esnode bin/esnode-core share/man/man1/esnode.1.gz share/bash-completion/completions/esnode
    share/zsh/site-functions/_esnode share/fish/vendor_completions.d/esnode.fish'
MARKER=.installed-archive
COMMAND_MARK='# Written by the install.sh of esnode.'
source='' version='' sha256='' root='' with_service=true dry_run=false uninstall=false is_agent_stopped=false
while [ $# -gt 0 ]; do
    option=$1
    shift
    case $option in
        --version=* | --sha256=* | --root=*) set -- "${option%%=*}" "${option#*=}" "$@" ;;
        --version | --sha256 | --root)
            [ -n "${1:-}" ] || die "$option needs a value" 2
            case $option in
                --version) version=${1#v} ;;
                --sha256) sha256=$(echo "$1" | tr A-F a-f) ;;
                --root) root=${1%/} ;;
            esac
            shift ;;
        --no-service) with_service=false ;;
        --dry-run) dry_run=true ;;
        --uninstall) uninstall=true ;;
        -h | --help) usage; exit ;;
        -*) die "unknown option $option; see --help" 2 ;;
        *) [ -z "$source" ] || die "pass only one SOURCE" 2; source=$option ;;
    esac
done
if ! $uninstall && [ -z "$source" ] && [ -n "$RELEASE_URL" ]; then
    : "${version:=$RELEASE_VERSION}"
    source=$RELEASE_URL/v$version
fi
case $uninstall,$source in
    false, | true,?*) die "pass either SOURCE (a tar.gz or its directory, as a path or URL) or --uninstall" 2 ;;
esac
bundle=$root/usr/lib/esnode units=$root/usr/local/lib/systemd/system link_options=-sfr system=$(uname -s)
if [ "$system" = Darwin ]; then bundle=$root/usr/local/lib/esnode link_options=-sf with_service=false; fi
$dry_run || [ -n "$root" ] || [ "$(id -u)" = 0 ] || die "run as root (| sudo sh), or pass --dry-run" 4
if [ -d "$bundle" ] && [ ! -e "$bundle/$MARKER" ]; then
    die "$bundle was not installed by this script; use apt or dnf to upgrade or remove the package"
fi
if [ -e "$root/usr/lib/systemd/system/esnode.service" ] && { [ -L "$root/usr/bin/esnode" ] || [ -f "$root/usr/bin/esnode" ]; }; then
    die "a package of esnode is installed too; reinstall or remove it with apt or dnf"
fi
work=$(mktemp -d)
trap 'rm -rf "$work"; $dry_run || rm -rf "$bundle.new"; start_agent' EXIT
trap 'exit 130' HUP INT TERM
if $uninstall; then uninstall_esnode; else install_esnode; fi
