"""Checks a rack's power budget against the history files of simulated machines.

The demo claims that the agents never exceed a budget. This module verifies that independently: it
imports nothing from the agent, and has its own hardware figures (a test compares them with the
catalogue). Each simulated machine appends every change of a GPU's power limit to a history file,
from which the checker computes the most that the rack could have drawn at each instant.

The result errs on the high side. A raised limit counts from its request, a lowered one only after
the GPU has settled, and a GPU without a limit counts at its maximum. Names that end in `at_seconds`
are times on CLOCK_BOOTTIME.
"""

import heapq
import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from pathlib import Path
from typing import NamedTuple

from cluster.base.structs import dataclass

SUPPLY_RATIO = 0.92
"""Lowest PSU efficiency that agents assume. Source: 80 PLUS Platinum at half load."""
LATE_SECONDS = 1.0
"""Lines are timestamped before they are written, so newer instants wait for the next poll."""
OVER_KEPT_MAX = 20
"""The number of violations that are stored; later ones are only counted."""
OVER_WATTS = 1e-6
"""Floating-point tolerance."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuPowerSpec:
    """Power characteristics of a GPU model."""

    maximum_watts: int
    settle_seconds: float
    """Time for the draw to follow a new limit."""
    chassis_watts: float
    """Non-GPU power per GPU."""
    host_watts: float = 0.0
    """Non-GPU power that does not depend on the number of GPUs."""


BOARDS: Mapping[str, GpuPowerSpec] = {
    "h100": GpuPowerSpec(maximum_watts=700, settle_seconds=1.2, chassis_watts=300.0),
    "h200": GpuPowerSpec(maximum_watts=700, settle_seconds=1.2, chassis_watts=300.0),
    "b200": GpuPowerSpec(maximum_watts=1000, settle_seconds=1.2, chassis_watts=450.0),
    "a100": GpuPowerSpec(maximum_watts=400, settle_seconds=1.2, chassis_watts=260.0),
    "l40s": GpuPowerSpec(maximum_watts=350, settle_seconds=1.2, chassis_watts=180.0),
    "gb200": GpuPowerSpec(maximum_watts=1200, settle_seconds=1.2, chassis_watts=250.0),
    **{
        key: GpuPowerSpec(
            maximum_watts=watts, settle_seconds=1.2, chassis_watts=20.0, host_watts=260.0
        )
        for key, watts in (("rtx3090", 350), ("rtx4090", 450), ("rtx5090", 575))
    },
}


@dataclass(slots=True, kw_only=True)
class GpuLimitHistory:
    """The power limit history of one GPU."""

    spec: GpuPowerSpec
    limits: list[tuple[float, int]] = field(default_factory=list)
    """Pairs of request time and watts."""

    def in_force_watts(self, at_seconds: float) -> int | None:
        """Return the effective limit at an instant; None before the first."""
        limit_watts: int | None = None
        for index, (requested_at, watts) in enumerate(self.limits):
            # The first limit is the GPU's initial one, which needs no time to settle.
            if requested_at + (self.spec.settle_seconds if index else 0.0) <= at_seconds:
                limit_watts = watts
        return limit_watts


class MachineHistory:
    """One machine's history, read as it grows."""

    def __init__(self, path: Path) -> None:
        """`path` is the machine's state file; the history file is next to it."""
        self._path = path
        self._history_path = path.with_name(path.name + ".history")
        self._offset_bytes = 0
        self.gpus: dict[str, GpuLimitHistory] = {}

    @property
    def chassis_watts(self) -> float:
        """Maximum non-GPU draw."""
        host_watts = max((gpu.spec.host_watts for gpu in self.gpus.values()), default=0.0)
        return host_watts + sum(gpu.spec.chassis_watts for gpu in self.gpus.values())

    def read(self) -> int:
        """Read new history lines and return the number of limit changes.

        Raises:
            OSError, ValueError: there is no such machine, or it cannot be read.
        """
        if not self.gpus:
            self._read_boards()
        with self._history_path.open("rb") as file:
            file.seek(self._offset_bytes)
            text = file.read()
        lines = [json.loads(line) for line in text[: text.rfind(b"\n") + 1].splitlines()]
        # One change can take several lines, and `remaining` counts those that still follow.
        while lines and lines[-1]["remaining"]:
            lines.pop()  # ignore a partly written change
        whole = text.split(b"\n", len(lines))[: len(lines)]
        self._offset_bytes += sum(len(line) + 1 for line in whole)
        return sum(self._apply_line(line) for line in lines)

    def _read_boards(self) -> None:
        machine = json.loads(self._path.read_bytes())["state"]["machine"]
        self.gpus = {
            str(value["uuid"]): GpuLimitHistory(spec=BOARDS[value["part"]])
            for value in machine["gpus"]
        }

    def _apply_line(self, line: dict[str, object]) -> int:
        """Record the limits that one history line sets; return their number."""
        at_seconds = line["at_seconds"]
        event = line["event"]
        assert isinstance(at_seconds, float | int)
        assert isinstance(event, dict)
        match line["change"]:
            case "limit":
                limited = {str(event["gpu"]): int(event["watts"])}
            case "created" | "reboot":
                limited = {uuid: gpu.spec.maximum_watts for uuid, gpu in self.gpus.items()}
            case "fault" if event["kind"] == "forget-limit":
                limited = {str(event["gpu"]): self.gpus[str(event["gpu"])].spec.maximum_watts}
            case _:
                limited = {}
        for uuid, watts in limited.items():
            self.gpus[uuid].limits.append((float(at_seconds), watts))
        return len(limited)

    def in_force_watts(self, at_seconds: float) -> int | None:
        """Sum the effective GPU limits at an instant; None if any is unknown."""
        known = [gpu.in_force_watts(at_seconds) for gpu in self.gpus.values()]
        watts = [value for value in known if value is not None]
        return sum(watts) if watts and len(watts) == len(known) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetViolation:
    """An instant at which the limits exceeded the budget."""

    at_seconds: float
    watts: float


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetCheckResult:
    """The results of the check so far."""

    instants: int
    """Number of instants checked."""
    violation_count: int
    worst_watts: float | None
    now_watts: float | None
    violations: tuple[BudgetViolation, ...] = ()
    """The first violations."""


class _LimitChange(NamedTuple):
    """The start or the end of the time in which a limit counts. At one instant, starts
    sort first.
    """

    at_seconds: float
    is_end: bool
    machine: int
    """The machine's index in `BudgetChecker.machines`."""
    uuid: str
    watts: int


class BudgetChecker:
    """Checks that the power limits of a rack never exceed its budget.

    A limit counts from its request until its successor has settled, so a GPU can have several at
    once, of which the highest counts. The checker goes through all starts and ends in time order,
    keeps the sum up to date, and compares it with the budget at each of them.
    """

    def __init__(
        self, paths: Iterable[Path], *, allowed_watts: float, since_seconds: float
    ) -> None:
        """The budget applies from `since_seconds`, on CLOCK_BOOTTIME."""
        self.machines = [MachineHistory(path) for path in paths]
        self.allowed_watts = allowed_watts
        self.since_seconds = since_seconds
        self._queued_counts: dict[tuple[int, str], int] = {}
        """By (machine index, GPU UUID): how many of the GPU's limits are queued already."""
        self._changes: list[_LimitChange] = []
        """A heap of the changes that are not applied yet."""
        self._in_force: dict[tuple[int, str], list[int]] = {}
        """By (machine index, GPU UUID): the limits that count at present."""
        self._sum_watts = 0
        """The sum of each GPU's highest limit in `_in_force`."""
        self._has_started = False
        self._instants = 0
        self._violation_count = 0
        self._violations: list[BudgetViolation] = []
        self._worst_watts: float | None = None

    def poll(self, now_seconds: float) -> BudgetCheckResult:
        """Read new history and check every instant older than `LATE_SECONDS`.

        Raises:
            OSError, ValueError: a machine's files cannot be read.
        """
        self._read()
        self._replay_until(now_seconds - LATE_SECONDS)
        return self._result()

    def conclude(self) -> BudgetCheckResult:
        """Recheck the complete history, after all writers have stopped."""
        whole = BudgetChecker(
            [], allowed_watts=self.allowed_watts, since_seconds=self.since_seconds
        )
        self._read()
        whole.machines = self.machines
        whole._queue_limits()
        whole._replay_until(math.inf)
        return whole._result()

    def _read(self) -> None:
        for machine in self.machines:
            machine.read()
        self._queue_limits()

    def _queue_limits(self) -> None:
        """Queue the start of each new limit, and the end of the limit before it."""
        for machine_index, machine in enumerate(self.machines):
            for uuid, gpu in machine.gpus.items():
                key = (machine_index, uuid)
                limits = gpu.limits
                for index in range(self._queued_counts.get(key, 0), len(limits)):
                    at_seconds, watts = limits[index]
                    heapq.heappush(
                        self._changes, _LimitChange(at_seconds, False, machine_index, uuid, watts)
                    )
                    if index:
                        _, old_watts = limits[index - 1]
                        end = at_seconds + gpu.spec.settle_seconds
                        heapq.heappush(
                            self._changes, _LimitChange(end, True, machine_index, uuid, old_watts)
                        )
                self._queued_counts[key] = len(limits)

    def _replay_until(self, until_seconds: float) -> None:
        """Apply the queued changes up to a time, and compare each instant with the budget."""
        while self._changes and self._changes[0].at_seconds <= until_seconds:
            at_seconds = self._changes[0].at_seconds
            self._compare_initial_limits(at_seconds)
            self._apply_changes_at(at_seconds, is_end=False)
            self._check(at_seconds)  # limits that start and end at the same instant overlap
            self._apply_changes_at(at_seconds, is_end=True)
        self._compare_initial_limits(until_seconds)

    def _compare_initial_limits(self, before_seconds: float) -> None:
        """Compare the limits at `since_seconds` once the replay passes it, even if none changes."""
        if not self._has_started and self._in_force and before_seconds > self.since_seconds:
            self._has_started = True
            self._check(self.since_seconds)

    def _apply_changes_at(self, at_seconds: float, *, is_end: bool) -> None:
        """Apply all starts, or all ends, of one instant. Starts sort first."""
        while (
            self._changes
            and self._changes[0].at_seconds == at_seconds
            and self._changes[0].is_end == is_end
        ):
            change = heapq.heappop(self._changes)
            self._apply_change(change.machine, change.uuid, change.watts, is_end=is_end)

    def _apply_change(self, machine_index: int, uuid: str, watts: int, *, is_end: bool) -> None:
        """Start or stop counting one limit of a GPU, and update the sum."""
        limits = self._in_force.setdefault((machine_index, uuid), [])
        before = max(limits, default=0)
        if is_end:
            limits.remove(watts)
        else:
            limits.append(watts)
        self._sum_watts += max(limits, default=0) - before

    def _check(self, at_seconds: float) -> None:
        """Compare the present sum with the budget, and record the result for this instant."""
        if at_seconds < self.since_seconds:
            return
        watts = self._watts()
        self._instants += 1
        self._worst_watts = max(watts, self._worst_watts or 0.0)
        if watts > self.allowed_watts + OVER_WATTS:
            self._violation_count += 1
            if len(self._violations) < OVER_KEPT_MAX:
                self._violations.append(BudgetViolation(at_seconds=at_seconds, watts=watts))

    def _watts(self) -> float:
        """Return the total possible inlet power."""
        chassis = sum(machine.chassis_watts for machine in self.machines)
        return (self._sum_watts + chassis) / SUPPLY_RATIO

    def _result(self) -> BudgetCheckResult:
        return BudgetCheckResult(
            instants=self._instants,
            violation_count=self._violation_count,
            worst_watts=self._worst_watts,
            now_watts=self._watts() if self._in_force else None,
            violations=tuple(self._violations),
        )


def total(verdicts: Sequence[BudgetCheckResult]) -> tuple[int, int]:
    """Return the numbers of checks and violations over all racks."""
    return sum(value.instants for value in verdicts), sum(
        value.violation_count for value in verdicts
    )
