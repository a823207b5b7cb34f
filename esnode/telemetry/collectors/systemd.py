"""Collector of systemd unit states.

Uses `systemctl`, which can be killed on timeout. Cgroups do not suffice: failed units have none.
"""

from collections import Counter
from typing import Literal

from esnode.drivers.ipmi import ProcessRunner, ProcessUnavailable, RunProcess
from esnode.readings.system import UnitsReading
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable

COMMAND = ("systemctl", "list-units", "--all", "--plain", "--full", "--no-legend", "--no-pager")
DEADLINE_SECONDS = 5.0
_STATES = ("active", "reloading", "inactive", "failed", "activating", "deactivating")
_FABRIC_MANAGER = "nvidia-fabricmanager.service"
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

    def __init__(self, *, run: RunProcess | None = None) -> None:
        self._run = run or ProcessRunner()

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
        return reading
