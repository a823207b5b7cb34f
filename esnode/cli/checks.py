"""Read-only system checks for `esnode diagnostics`: permissions, ports, clock and state."""

import ctypes
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.config.values import Address
from esnode.drivers.files import Unreadable, read_text

State = Literal["ok", "note", "missing", "broken"]
"""``note``: informational. ``missing``: not present. ``broken``: present but not working."""

VOLATILE_FILESYSTEMS = frozenset({"tmpfs", "ramfs", "overlay", "devtmpfs"})
"""File systems that do not survive a reboot or a new container."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """The result of one diagnostic check."""

    subject: str
    state: State
    detail: str
    advice: str = ""


def system_checks(
    *,
    procfs: Path,
    sysfs: Path,
    kernel_log: Path,
    state_dir: Path,
    listen: Address,
    is_agent_up: bool,
) -> Iterator[Check]:
    """Run all checks in display order."""
    if not system.IS_LINUX:
        detail = f"{system.NAME}: telemetry only; power control, jobs and clusters need Linux"
        yield Check(subject="system", state="note", detail=detail)
        if not is_agent_up:
            yield check_port(listen)
        return
    yield check_user()
    yield check_energy_counters(sysfs)
    yield check_nvidia_module(procfs)
    yield check_graphics_cards(sysfs)
    yield check_kernel_log(kernel_log)
    yield check_ipmi_device()
    if not is_agent_up:
        yield check_port(listen)
    yield check_clock(sysfs)
    yield check_state_dir(state_dir, procfs)
    yield check_cgroups(procfs)
    yield from check_selinux(state_dir, procfs, sysfs)


def check_selinux(state_dir: Path, procfs: Path, sysfs: Path) -> Iterator[Check]:
    """Check the agent's domain. This command has another, so its own readings prove nothing."""
    from esnode.base.state_dir import announced_pid

    if (pid := announced_pid(state_dir)) is None:
        return
    try:
        is_enforcing = (sysfs / "fs/selinux/enforce").read_text().strip() == "1"
        domain = (procfs / f"{pid}/attr/current").read_text().strip("\0\n").split(":")[2]
    except OSError, IndexError:
        return  # no SELinux, or the process is hidden from this user
    if domain != "init_t":
        yield Check(subject="SELinux", state="ok", detail=f"the agent runs in {domain}")
        return
    yield Check(
        subject="SELinux",
        state="broken" if is_enforcing else "note",
        detail="the agent runs in init_t, where an enforcing policy denies it GPUs and peers",
        advice='run `sudo chcon -t bin_t "$(command -v esnode)" && sudo systemctl restart esnode`',
    )


def check_user() -> Check:
    """Check privileges, which only energy counters and other users' processes require."""
    if os.geteuid() == 0:
        return Check(subject="user", state="ok", detail="root: everything can be read")
    return Check(
        subject="user",
        state="note",
        detail=f"uid {os.geteuid()}: most telemetry needs no privilege",
        advice="grant CAP_DAC_READ_SEARCH to read RAPL energy counters",
    )


def _denied_state() -> State:
    """Kernels deny some optional sources to ordinary users by default, which is no fault."""
    return "broken" if os.geteuid() == 0 else "missing"


def check_energy_counters(sysfs: Path) -> Check:
    """Check that RAPL counters exist and are readable."""
    counters = sorted(sysfs.glob("class/powercap/*/energy_uj"))
    if not counters:
        return Check(
            subject="energy counters",
            state="missing",
            detail="no RAPL zones: a virtual machine, or the module is not loaded",
            advice="modprobe intel_rapl_common (bare metal only)",
        )
    # `os.access` would ignore the capability that the advice names.
    if all(isinstance(read_text(str(counter)), Unreadable) for counter in counters):
        return Check(
            subject="energy counters",
            state=_denied_state(),
            detail=f"{len(counters)} RAPL zones, none readable by uid {os.geteuid()}",
            advice="run as root or grant CAP_DAC_READ_SEARCH",
        )
    return Check(subject="energy counters", state="ok", detail=f"{len(counters)} RAPL zones")


def check_nvidia_module(procfs: Path, dev: Path = Path("/dev")) -> Check:
    """Check the NVIDIA kernel module and its device files."""
    version = procfs / "driver/nvidia/version"
    try:
        line = version.read_text().splitlines()[0]
    except OSError, IndexError:
        return Check(
            subject="nvidia module",
            state="missing",
            detail="the NVIDIA kernel module is not loaded",
            advice="install the driver, or in a container expose the GPUs",
        )
    devices = [
        device for device in dev.glob("nvidia[0-9]*") if os.access(device, os.R_OK | os.W_OK)
    ]
    if not devices:
        return Check(
            subject="nvidia module",
            state="broken",
            detail=f"loaded ({line}), but no /dev/nvidiaN can be opened",
            advice="check the permissions of /dev/nvidia*, or the container's device list",
        )
    if not (dev / "nvidia-uvm").exists():
        return Check(
            subject="nvidia module",
            state="broken",
            detail=f"loaded ({line}), but /dev/nvidia-uvm is missing, so jobs cannot use CUDA",
            advice="run `nvidia-modprobe -u -c 0` as root, also at every boot",
        )
    return Check(subject="nvidia module", state="ok", detail=f"{line}; {len(devices)} devices")


def check_graphics_cards(sysfs: Path) -> Check:
    """List the AMD and Intel GPUs that have a kernel driver."""
    from esnode.drivers.drm import Amd, Intel
    from esnode.drivers.drm.cards import list_cards
    from esnode.drivers.files import Unreadable, read_text

    subject = "AMD and Intel GPUs"
    cards = list_cards(sysfs, read_text)
    known = Amd.drivers | Intel.drivers
    usable = (
        [] if isinstance(cards, Unreadable) else [card for card in cards if card.driver in known]
    )
    if not usable:
        names = ", ".join(sorted(known))
        return Check(
            subject=subject,
            state="missing",
            detail=f"no GPU uses one of the drivers {names}",
            advice="if a GPU is installed, load its driver; in a container, mount the host's /sys",
        )
    detail = ", ".join(f"{card.driver} at {card.address}" for card in usable)
    return Check(subject=subject, state="ok", detail=detail)


def check_kernel_log(path: Path) -> Check:
    """Check that Xids can be read from the kernel log."""
    subject = "kernel log"
    try:
        handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except PermissionError:
        return Check(
            subject=subject,
            state=_denied_state(),
            detail=f"{path}: permission denied; Xids are read from the GPU driver only",
            advice="run as root or grant CAP_SYSLOG",
        )
    except OSError as error:
        return Check(
            subject=subject,
            state="missing",
            detail=f"{path}: {error.strerror}",
            advice="in a container, mount the host's /dev/kmsg or set kernel_log_path",
        )
    os.close(handle)
    return Check(subject=subject, state="ok", detail=f"{path} can be read")


def check_ipmi_device() -> Check:
    """Check access to the BMC."""
    from esnode.drivers.ipmi import find_device

    device = find_device()
    if not device:
        return Check(
            subject="baseboard controller",
            state="missing",
            detail="no /dev/ipmi0: no controller, or its driver is not loaded",
            advice="modprobe ipmi_si ipmi_devintf (bare metal only)",
        )
    if shutil.which("ipmitool") is None:
        return Check(
            subject="baseboard controller",
            state="missing",
            detail=f"{device} exists, but ipmitool is not installed",
            advice="install the package ipmitool",
        )
    if not os.access(device, os.R_OK | os.W_OK):
        return Check(
            subject="baseboard controller",
            state="broken",
            detail=f"{device} cannot be opened by uid {os.geteuid()}",
            advice="run as root, or give the agent's group access to it",
        )
    status = os.stat(device)
    if status.st_uid == status.st_gid == 0:
        return Check(
            subject="baseboard controller",
            state="note",
            detail=f"{device} belongs to root, so an unprivileged agent cannot read the BMC",
            advice="install 60-esnode-ipmi.rules, unless the agent runs as root",
        )
    return Check(subject="baseboard controller", state="ok", detail=f"{device} and ipmitool")


def check_port(listen: Address) -> Check:
    """Check that the listen address can be bound."""
    from esnode.agent.api.listener import ListenError, open_sockets

    try:
        for sock in open_sockets(listen):
            sock.close()
    except ListenError as error:
        return Check(subject="port", state="broken", detail=str(error))
    return Check(subject="port", state="ok", detail=f"{listen} is free")


def check_clock(sysfs: Path) -> Check:
    """Report the kernel's clock source and NTP synchronization."""
    source = "unknown"
    try:
        name = "devices/system/clocksource/clocksource0/current_clocksource"
        source = (sysfs / name).read_text().strip()
    except OSError:
        pass
    is_synchronised = clock_is_synchronised()
    if is_synchronised is None:
        return Check(subject="clock", state="note", detail=f"source {source}; sync state unknown")
    if not is_synchronised:
        return Check(
            subject="clock",
            state="missing",
            detail=f"source {source}; not synchronised by NTP",
            advice="run chrony or systemd-timesyncd (rates do not depend on it, timestamps do)",
        )
    return Check(subject="clock", state="ok", detail=f"source {source}; synchronised")


# From <sys/timex.h>: the status bit and the return value that mean "not synchronized".
_STA_UNSYNC = 0x0040
_TIME_ERROR = 5


def clock_is_synchronised() -> bool | None:
    """Return the sync state from adjtimex(2), or None if the call is not permitted."""
    try:
        libc = ctypes.CDLL(None, use_errno=True)
        # struct timex begins with modes (int, padded) and holds status at offset 40 on 64-bit.
        timex = ctypes.create_string_buffer(256)
        code = libc.adjtimex(timex)
    except OSError, AttributeError:
        return None
    if code < 0:
        return None
    status = int.from_bytes(timex.raw[40:44], "little")
    return code != _TIME_ERROR and not status & _STA_UNSYNC


def check_state_dir(state_dir: Path, procfs: Path) -> Check:
    """Check that the state directory is writable and persistent."""
    # Path.exists would raise if a parent directory is not searchable.
    existing = next(
        path
        for path in (state_dir.absolute(), *state_dir.absolute().parents)
        if os.path.exists(path)
    )
    try:
        with tempfile.NamedTemporaryFile(dir=existing):
            pass
    except OSError as error:
        if _belongs_to_other_agent(state_dir):
            return Check(
                subject="state_dir",
                state="note",
                detail=f"{state_dir} belongs to another user's agent, and was not checked",
                advice="run `sudo esnode diagnostics` to check it",
            )
        return Check(
            subject="state_dir",
            state="broken",
            detail=f"{state_dir}: cannot be written: {error.strerror}",
            advice="choose another directory with --state-dir",
        )
    kind = filesystem_type(existing, procfs)
    if kind in VOLATILE_FILESYSTEMS:
        return Check(
            subject="state_dir",
            state="note",
            detail=f"{state_dir} is on {kind}: it does not survive a reboot",
            advice="use a disk: power budgets and jobs need persistent state",
        )
    return Check(subject="state_dir", state="ok", detail=f"{state_dir} ({kind or 'unknown type'})")


def _belongs_to_other_agent(state_dir: Path) -> bool:
    """Whether an agent uses the directory, with rights that this user lacks."""
    if not os.path.exists(state_dir / "agent.sock"):
        return False
    return os.geteuid() not in (0, state_dir.stat().st_uid)


def filesystem_type(path: Path, procfs: Path) -> str | None:
    """The type of the filesystem that holds `path`."""
    longest_mountpoint = ""
    file_system = None
    try:
        lines = (procfs / "self/mountinfo").read_text().splitlines()
    except OSError:
        return None
    resolved = str(path.resolve())
    for line in lines:
        # A line is like "36 35 98:0 / /mnt rw,noatime master:1 - ext4 /dev/sda1 rw"; see proc(5).
        fields = line.split()
        try:
            mountpoint = fields[4]
            kind = fields[fields.index("-") + 1]
        except IndexError, ValueError:
            continue
        is_inside = resolved == mountpoint or resolved.startswith(mountpoint.rstrip("/") + "/")
        if is_inside and len(mountpoint) >= len(longest_mountpoint):
            longest_mountpoint = mountpoint
            file_system = kind
    return file_system


def check_cgroups(procfs: Path) -> Check:
    """Report the cgroup version."""
    try:
        mounts = (procfs / "self/mountinfo").read_text()
    except OSError:
        return Check(subject="cgroups", state="note", detail="unknown")
    has_v1 = " - cgroup " in mounts
    has_v2 = " - cgroup2 " in mounts
    kinds = {
        (False, False): "none mounted",
        (True, False): "version 1",
        (False, True): "version 2",
        (True, True): "version 1 and 2 (hybrid)",
    }
    kind = kinds[has_v1, has_v2]
    return Check(subject="cgroups", state="ok" if has_v2 else "note", detail=kind)
