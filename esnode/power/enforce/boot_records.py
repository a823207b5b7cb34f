"""Compares this boot with what earlier agents recorded in the power directory.

Every function here blocks on the disk, so the agent calls them in a thread.

Device limits outlive an agent, but not a reboot. A starting agent therefore needs to know what its
predecessor left behind. The *gate file* says whether that agent had confirmed its cap, and in which
boot. Empty flag files say whether the present limits were set by a budget, or *held* at their
lowest because a required budget was missing.
"""

import contextlib
import glob
import json
import os
from pathlib import Path

from cluster.base.files import atomic_write
from esnode.power.gate import FILE as GATE_FILE

_COUNT_FILE = "gpu-count"
_CAPPED_FILE = "capped"
_HELD_FILE = "held"
_RESERVES_FILE = "reserves-v2"


def read_gate(folder: Path) -> dict[str, object]:
    """Return the previous agent's gate file; empty if it is missing or unreadable."""
    try:
        gate = json.loads((folder / GATE_FILE).read_bytes())
    except OSError, ValueError:
        return {}
    return gate if isinstance(gate, dict) else {}


def was_capped_this_boot(folder: Path, boot_id: str) -> bool:
    """Whether the previous agent left a confirmed cap, and the machine has not rebooted since."""
    gate = read_gate(folder)
    # A *governed* node is under a budget, and its gate opens only once its cap is confirmed.
    return bool(gate.get("boot_id") == boot_id and gate.get("is_governed") and gate.get("is_open"))


def has_gate_file(folder: Path) -> bool:
    """Whether an earlier agent left its gate file, which shows that the directory was kept."""
    return os.path.exists(folder / GATE_FILE)


def has_budget_limits(folder: Path) -> bool:
    """Whether the devices may still have limits that a budget set."""
    return os.path.exists(folder / _CAPPED_FILE)  # Path.exists can raise


def record_budget_limits(folder: Path, are_set: bool) -> None:
    """Persist whether a budget has set the devices' limits, for `has_budget_limits`.

    A disk error is ignored here. The task that writes the gate file in this directory reports it.
    """
    _set_flag_file(folder / _CAPPED_FILE, are_set)


def has_earlier_budget(folder: Path) -> bool:
    """Whether this node has enforced a budget without the smaller reserve for workstations.

    Agents older than 0.6.0 reserved more power for a workstation's non-GPU load. A newer agent that
    may use the smaller reserve creates `_RESERVES_FILE` before it enforces a budget, so traces of a
    budget without that file mean that the larger reserve applied.
    """
    if os.path.exists(folder / _RESERVES_FILE):
        return False
    return has_budget_limits(folder) or bool(glob.glob("ledger-*.log", root_dir=folder))


def record_current_reserves(folder: Path) -> None:
    """Record, before a node's first budget, that the node may use the smaller reserve."""
    _set_flag_file(folder / _RESERVES_FILE, True)


def has_held_limits(folder: Path) -> bool:
    """Whether the devices may still be at their lowest because a required budget was missing."""
    return os.path.exists(folder / _HELD_FILE)


def record_held_limits(folder: Path, are_set: bool) -> None:
    """Persist whether the devices are held at their lowest limits, for `has_held_limits`."""
    _set_flag_file(folder / _HELD_FILE, are_set)


def _set_flag_file(path: Path, is_set: bool) -> None:
    """Create or delete an empty flag file."""
    with contextlib.suppress(OSError):
        if is_set:
            path.touch(mode=0o600)
        else:
            path.unlink()


def read_gpu_count(folder: Path) -> int:
    """Return the most GPUs that the node has had under a budget; 0 if none is recorded."""
    try:
        return int((folder / _COUNT_FILE).read_bytes())
    except OSError, ValueError:
        return 0


def forget_gpu_count(folder: Path) -> None:
    """Let the next discovery record the count again. Raises `OSError`."""
    (folder / _COUNT_FILE).unlink(missing_ok=True)


def describe_missing_gpus(count: int, recorded_count: int) -> str:
    """Return an error if the node has fewer GPUs than are recorded; otherwise an empty string."""
    if count >= recorded_count:
        return ""
    return (
        f"only {count} of this node's {recorded_count} GPUs were found: check the driver and "
        "`esnode events`. If GPUs were removed, run `esnode node accept-gpus`"
    )


def check_gpu_count(folder: Path, count: int, has_budget: bool) -> str:
    """Return an error if the node once had more GPUs under a budget; otherwise record the count."""
    path = folder / _COUNT_FILE
    recorded = read_gpu_count(folder)
    if message := describe_missing_gpus(count, recorded):
        return message
    if has_budget and count > recorded:
        with contextlib.suppress(OSError):  # retried at the next discovery
            atomic_write(path, f"{count}\n".encode(), fsync=True)
    return ""
