"""Collector of systemd unit states.

Uses `systemctl`, which can be killed on timeout. Cgroups do not suffice: failed units have none.
"""

import re
from collections import Counter
from typing import Literal

from cluster.base.structs import replace
from esnode.drivers.files import Unreadable, list_folder, read_text
from esnode.drivers.ipmi import ProcessRunner, ProcessUnavailable, RunProcess
from esnode.model.readings.system import UnitsReading
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable

COMMAND = ("systemctl", "list-units", "--all", "--plain", "--full", "--no-legend", "--no-pager")
DEADLINE_SECONDS = 5.0
_STATES = ("active", "reloading", "inactive", "failed", "activating", "deactivating")
_FABRIC_MANAGER = "nvidia-fabricmanager.service"
_FABRIC_MANAGER_PROCESS = "nv-fabricmanage\n"
"""The kernel keeps 15 characters of a program's name."""
_INACTIVE = re.compile(rf"{re.escape(_FABRIC_MANAGER)} +loaded +inactive ")
_NO_SYSTEMD = (
    "not been booted with systemd",
    "Failed to connect to bus",
    "Transport endpoint is not connected",  # no bus, and only root may ask systemd directly
)


def parse_units(text: str) -> UnitsReading | None:
    """Parse the output of ``systemctl list-units``; ``None`` if it lists no unit."""
    states: Counter[str] = Counter(dict.fromkeys(_STATES, 0))
    failed = []
    fabric_manager = None
    for line in text.splitlines():
        words = line.split(maxsplit=4)
        if len(words) < 4:
            continue
        unit, load_state, state = words[:3]
        if unit == _FABRIC_MANAGER and load_state == "loaded":
            fabric_manager = _unready_state(state, words[3], "".join(words[4:]))
        if state in _STATES or ("." in unit and load_state == "loaded"):
            states[state] += 1
            if state == "failed":
                failed.append(unit)
    if not states.total():
        return None
    return UnitsReading(
        states=tuple(states.items()), failed=tuple(sorted(failed)), fabric_manager=fabric_manager
    )


def _unready_state(state: str, substate: str, rest: str) -> Literal["starting", "failed"] | None:
    """Classify a unit. `rest` is its queued job, if any, followed by its description."""
    if state == "failed" or substate.startswith("auto-restart"):
        return "failed"
    # During a boot, a unit is inactive for as long as it waits for the units before it.
    if state == "activating" or rest.startswith(("start ", "restart ")):
        return "starting"
    return None


class UnitsCollector:
    """Reads unit states from the local systemd."""

    name = "units"

    def __init__(self, *, run: RunProcess | None = None, procfs: str = "/proc") -> None:
        self._run = run or ProcessRunner()
        self._procfs = procfs
        self._has_seen_process = False
        """A Fabric Manager ran after the last listing, in which the unit waited for its turn."""

    def read(self) -> UnitsReading:
        """List all units.

        Raises:
            CollectUnavailable: systemd is not running or not reachable, as in a container.
            CollectFailed: systemctl failed or timed out.
        """
        try:
            outcome = self._run(COMMAND, DEADLINE_SECONDS)
        except ProcessUnavailable as unavailable:
            error_type = CollectUnavailable if unavailable.is_absent else CollectFailed
            raise error_type(str(unavailable)) from None
        if outcome.is_overdue:
            raise CollectFailed(f"systemctl timed out after {DEADLINE_SECONDS:g} s")
        reading = parse_units(outcome.output)
        if reading is None or outcome.exit_status != 0:
            detail = " ".join(outcome.errors.split())[:200] or "it listed no unit"
            error_type = (
                CollectUnavailable
                if any(phrase in detail for phrase in _NO_SYSTEMD)
                else CollectFailed
            )
            raise error_type(f"systemctl: {detail}")
        is_queued = reading.fabric_manager == "starting" and bool(_INACTIVE.search(outcome.output))
        # A process may be the unit's own, just started, unless the next listing is still the same.
        had_seen_process = self._has_seen_process
        self._has_seen_process = is_queued and self._runs_another_fabric_manager()
        if had_seen_process and self._has_seen_process:
            return replace(reading, fabric_manager=None)
        if reading.fabric_manager == "failed" and self._runs_another_fabric_manager():
            return replace(reading, fabric_manager=None)
        return reading

    def _runs_another_fabric_manager(self) -> bool:
        """Find one that runs in a container or was started by hand, beside the unit."""
        # Without NVSwitches the unit always fails, and the search would be repeated for nothing.
        if isinstance(list_folder(f"{self._procfs}/driver/nvidia-nvswitch/devices"), Unreadable):
            return False
        names = list_folder(self._procfs)
        return not isinstance(names, Unreadable) and any(
            read_text(f"{self._procfs}/{name}/comm") == _FABRIC_MANAGER_PROCESS
            for name in names
            if name.isdigit()
        )
