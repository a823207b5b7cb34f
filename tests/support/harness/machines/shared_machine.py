"""A machine with its own users, settings and loopback, made of namespaces. Needs root."""

import contextlib
import os
import shlex
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.harness.agent.agents import REPOSITORY, slowness

_SET_UP = """set -e
mount -t tmpfs -o mode=755 none /run
ip link set lo up
copy_on_write() {{
    mkdir -p "/run/changes$1/.upper" "/run/changes$1/.work"
    options="lowerdir=$1,upperdir=/run/changes$1/.upper,workdir=/run/changes$1/.work"
    mount -t overlay -o "$options" none "$1"
}}
for folder in {folders}; do copy_on_write "$folder"; done
mount -t tmpfs -o mode=755 none /var/lib
mount -t tmpfs -o mode=755 none /usr/local/sbin
printf '#!/bin/sh\\nexec %s -m esnode "$@"\\n' {python} > /usr/local/sbin/esnode
printf '#!/bin/sh\\n' > /usr/local/sbin/nvidia-smi
chmod 755 /usr/local/sbin/*
mkdir -m 700 /var/lib/root
sed -i '/^root:/s|:/root:|:/var/lib/root:|' /etc/passwd
rm -rf /etc/esnode
if getent group esnode > /dev/null; then userdel esnode || true; groupdel esnode || true; fi
if getent group esnode-users > /dev/null; then groupdel esnode-users; fi
for user in {users}; do useradd --create-home -K HOME_MODE=0750 --shell /bin/bash "$user"; done
echo '{admin} ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/test
echo 'Defaults env_keep += "ESNODE_HARDWARE ESNODE_ENABLE_IPMI", !fqdn' >> /etc/sudoers.d/test
echo ready
exec sleep infinity
"""
_PATH = "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"


class SharedMachine:
    """Runs each command in a new login, which has the user's present groups."""

    def __init__(self, pid: int, hardware: str) -> None:
        self._pid = pid
        self._variables = {
            "PATH": _PATH,
            "LANG": "C.UTF-8",
            "ESNODE_HARDWARE": hardware,
            "ESNODE_ENABLE_IPMI": "false",
        }

    def login(self, user: str, script: str) -> tuple[list[str], dict[str, str]]:
        """Return the command and the environment that run a script in the user's home."""
        namespaces = (f"--mount=/proc/{self._pid}/ns/mnt", f"--net=/proc/{self._pid}/ns/net")
        enter = ("nsenter", *namespaces, f"--pid=/proc/{self._pid}/ns/pid_for_children")
        login = ("setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups")
        home = "/var/lib/root" if user == "root" else f"/home/{user}"
        command = [*enter, *login, "bash", "-ec", f"cd\n{script}"]
        return command, self._variables | {"HOME": home, "USER": user}

    def attempt(self, user: str, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script in a login. Standard error is part of `stdout`."""
        command, environment = self.login(user, script)
        return subprocess.run(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120 * slowness(),
            check=False,
        )

    def run(self, user: str, script: str) -> str:
        done = self.attempt(user, script)
        assert done.returncode == 0, f"{user}: {script}\n{done.stdout}"
        return done.stdout


def _closed_folders() -> list[Path]:
    """Return the folders above Python and the source code that other users cannot enter."""
    needed = (Path(sys.prefix), Path(sys.executable).resolve(), REPOSITORY)
    folders = {folder for path in needed for folder in (path, *path.parents) if folder.is_dir()}
    return sorted(folder for folder in folders if not folder.stat().st_mode & stat.S_IXOTH)


@contextlib.contextmanager
def shared_machine(admin: str, *others: str, hardware: str) -> Iterator[SharedMachine]:
    """Yield a shared machine on which only `admin` may use sudo.

    All of its processes end with it.
    """
    script = _SET_UP.format(
        folders=shlex.join(["/etc", "/home", "/var/log", *map(str, _closed_folders())]),
        python=shlex.quote(sys.executable),
        users=shlex.join([admin, *others]),
        admin=admin,
    )
    namespaces = ("--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
    with subprocess.Popen(
        ["unshare", *namespaces, "sh", "-c", script],
        env=os.environ | {"PATH": _PATH},
        stdout=subprocess.PIPE,
        text=True,
    ) as holder:
        try:
            assert holder.stdout.readline() == "ready\n"
            yield SharedMachine(holder.pid, hardware)
        finally:
            holder.kill()
