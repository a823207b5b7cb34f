#!/bin/sh
# Runs before a package is unpacked: removes what install.sh installed, which would override the package.
set -e
[ -e /usr/lib/esnode/.installed-archive ] || exit 0
echo "Replacing the esnode that install.sh installed; its configuration and state stay."
for unit in esnode.service esnode-gate.service esnode-slurm-gate.service esnode-power.service \
    esnode-power.socket esnode-shutdown.service; do
    rm -f "/usr/local/lib/systemd/system/$unit"
done
for path in bin/esnode bin/esnode-core share/man/man1/esnode.1.gz share/bash-completion/completions/esnode \
    share/zsh/site-functions/_esnode share/fish/vendor_completions.d/esnode.fish; do
    path=/usr/local/$path
    if [ -L "$path" ] || grep -Fqsx '# Written by the install.sh of esnode.' "$path"; then rm "$path"; fi
done
rm -rf /usr/lib/esnode
