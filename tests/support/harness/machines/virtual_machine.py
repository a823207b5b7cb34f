"""A QEMU guest with its own kernel, cgroup v2, systemd and disk, and no network. Needs root.

The guest's /usr is an overlay over this machine's, so it has Debian's programs and can install a
package. It sees the folder `shared` of the test at /mnt, read-only.
`GUEST_KERNEL` names a folder with an unpacked Debian kernel package; `.ci/slow` provides one.
"""

import json
import lzma
import os
import platform
import re
import select
import shutil
import subprocess
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest

from esnode.base.clock import unix_seconds
from tests.support.harness.agent.agents import slowness
from tests.support.harness.machines.systemd_hosts import run

_QEMU = "qemu-system-x86_64"
_MODULES = ("virtio_pci", "virtio_blk", "9pnet_virtio", "9p", "crc32c_generic", "ext4", "overlay")
_SHARES = {"layers/host": "/usr", "mnt": "shared"}
_FOLDERS = (
    "dev", "proc", "sys", "run", "tmp", "root", "usr", "var/tmp", "var/log/journal", "var/lib/dpkg",
    "layers/changes", "layers/work", "layers/local",
)  # fmt: skip
_ANSWER_SECONDS = 600
_INIT = """#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
mount -t devtmpfs none /dev
for module in /modules/*; do insmod "$module"; done
mount -t ext4 /dev/vda /root
for share in {shares}; do
    mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 "$share" "/root/$share"
done
cd /root/layers
mount -t overlay -o lowerdir=host,upperdir=changes,workdir=work none /root/usr
mount --bind local /root/usr/local
rm -f /root/usr/sbin/policy-rc.d
cd /
exec switch_root /root /lib/systemd/systemd
"""
_COMMANDS = """
import json, subprocess, sys, tty
tty.setraw(0)
print("ready", flush=True)
for line in sys.stdin:
    done = subprocess.run(["sh", "-ec", json.loads(line)], stdin=subprocess.DEVNULL, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace")
    print(json.dumps([done.returncode, done.stdout]), flush=True)
"""
_FILES = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\n",
    "etc/group": "root:x:0:\n",
    "etc/hostname": "guest\n",
    "etc/hosts": "127.0.0.1 localhost guest\n",
    "etc/machine-id": "0123456789abcdef0123456789abcdef\n",
    "etc/systemd/system/commands.service": (
        "[Service]\nExecStart=/usr/bin/python3 /opt/commands.py\nEnvironment=HOME=/root\n"
        "StandardInput=file:/dev/ttyS1\nStandardOutput=file:/dev/ttyS1\nStandardError=journal\n"
    ),
    "opt/commands.py": _COMMANDS,
}
_MASKED = (
    "systemd-udevd", "systemd-udev-trigger", "systemd-firstboot", "systemd-logind", "getty-static",
    "systemd-random-seed", "systemd-binfmt", "modprobe@",
)  # fmt: skip
"""Services that only slow an emulated boot down."""


class VirtualMachine:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._qemu: subprocess.Popen[bytes] | None = None

    def boot(self, *, hours_later: int = 0) -> None:
        """Return once the guest runs commands."""
        clock = datetime.fromtimestamp(unix_seconds() + hours_later * 3600, UTC)
        shares = (
            f"-virtfs local,path={path},mount_tag={tag},security_model=none,readonly=on,"
            f"id={Path(tag).name}"
            for tag, path in _SHARES.items()
        )
        # Emulated, because nested virtualization is seldom available. The guest's clock counts
        # instructions, so that a slow host causes no timeout there.
        options = (
            f"-accel tcg -icount shift=0 -m 1024 -nic none -display none -monitor none -no-reboot "
            f"-rtc base={clock:%Y-%m-%dT%H:%M:%S} -kernel kernel -initrd initrd "
            f"-drive file=disk,format=raw,if=virtio -serial file:console -serial stdio"
        )
        self._qemu = subprocess.Popen(
            [
                *(_QEMU, *" ".join((options, *shares)).split()),
                *("-append", "console=ttyS0 panic=-1 quiet mitigations=off"),
            ],
            cwd=self._folder,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        while b"ready" not in self._read_line():
            pass

    def run(self, script: str) -> str:
        """Run a shell script as root, which must succeed, and return its output."""
        self._send(script)
        code, output = json.loads(self._read_line())
        assert code == 0, f"{script}\n{output}"
        return str(output).strip()

    def shut_down(self) -> None:
        """Let systemd reboot the guest, which stays off until `boot`."""
        assert self._qemu is not None
        self._send("systemctl reboot")
        self._qemu.communicate(timeout=_ANSWER_SECONDS * slowness())
        self._qemu = None

    def cut_power(self) -> None:
        """End the guest at once. Whatever it has not written to its disk is lost."""
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.communicate()
            self._qemu = None

    def _send(self, script: str) -> None:
        assert self._qemu is not None
        assert self._qemu.stdin is not None
        self._qemu.stdin.write(json.dumps(script).encode() + b"\n")
        self._qemu.stdin.flush()

    def _read_line(self) -> bytes:
        assert self._qemu is not None
        assert self._qemu.stdout is not None
        ready, _, _ = select.select([self._qemu.stdout], [], [], _ANSWER_SECONDS * slowness())
        line = self._qemu.stdout.readline() if ready else b""
        assert line, (self._folder / "console").read_text(errors="replace")[-4000:]
        return line


@contextmanager
def virtual_machine(folder: Path, files: dict[str, str], enabled: tuple[str, ...]):
    """Yield a guest that is off. It has these files, and starts `enabled`."""
    kernel = Path(os.environ.get("GUEST_KERNEL", "/nonexistent"))
    programs = (_QEMU, "busybox", "mke2fs", "dpkg", "/usr/bin/python3", "/lib/systemd/systemd")
    if not all(map(shutil.which, programs)) or not kernel.is_dir() or os.geteuid() != 0:
        pytest.skip("needs root, Debian, QEMU, busybox-static, e2fsprogs, systemd and GUEST_KERNEL")
    if platform.machine() != "x86_64":
        pytest.skip("the guest needs the programs of an x86-64 machine")
    shutil.copy(next(kernel.glob("boot/vmlinuz-*")), folder / "kernel")
    _make_initrd(folder, kernel)
    _make_disk(folder, files, enabled)
    machine = VirtualMachine(folder)
    try:
        yield machine
    finally:
        machine.cut_power()
        (folder / "disk").unlink()


def _make_initrd(folder: Path, kernel: Path) -> None:
    root = folder / "initrd-files"
    for name in ("bin", "dev", "root", "modules"):
        (root / name).mkdir(parents=True)
    shutil.copy(str(shutil.which("busybox")), root / "bin")
    (root / "init").write_text(_INIT.format(shares=" ".join(_SHARES)))
    (root / "init").chmod(0o755)
    paths = {path.name.split(".")[0].replace("-", "_"): path for path in kernel.rglob("*.ko*")}
    modules: dict[str, bytes] = {}

    def add(name: str) -> None:
        if name in modules or name not in paths:  # built into the kernel
            return
        content = paths[name].read_bytes()
        content = lzma.decompress(content) if paths[name].suffix == ".xz" else content
        for needed in re.findall(rb"\0depends=([\w,-]*)", content)[0].decode().split(","):
            add(needed.replace("-", "_"))
        modules[name] = content

    for name in _MODULES:
        add(name)
    for position, (name, content) in enumerate(modules.items()):
        (root / "modules" / f"{position:02}-{name}.ko").write_bytes(content)
    run("sh", "-ec", "find . | busybox cpio -o -H newc > ../initrd", cwd=root)


def _make_disk(folder: Path, files: dict[str, str], enabled: tuple[str, ...]) -> None:
    root = folder / "disk-files"
    units = root / "etc/systemd/system"
    for name in (*_SHARES, *_FOLDERS):
        (root / name).mkdir(parents=True)
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    for name, text in (_FILES | files).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    (units / "multi-user.target.wants").mkdir()
    for name in ("commands.service", *enabled):
        source = "/etc" if (units / name).exists() else "/lib"
        (units / "multi-user.target.wants" / name).symlink_to(f"{source}/systemd/system/{name}")
    for name in _MASKED:
        (units / f"{name}.service").symlink_to("/dev/null")
    (units / "getty.target").symlink_to("/dev/null")
    run("mke2fs", "-q", "-t", "ext4", "-d", root, folder / "disk", "2G")
