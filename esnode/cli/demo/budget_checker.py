"""Independent check of a rack budget against the history files of simulated machines.

Imports nothing from the agent and has its own hardware figures (a test compares them with the
catalogue). It errs on the high side: a raised limit counts from the request, a lowered one only
after the settle time, and a GPU without a limit counts at its maximum.
"""

import heapq
import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from pathlib import Path

from cluster.base.structs import dataclass

SUPPLY_RATIO = 0.92
"""Lowest PSU efficiency that agents assume. Source: 80 PLUS Platinum at half load."""
LATE_SECONDS = 1.0
"""Lines are timestamped before they are written, so newer instants wait for the next poll."""
OVER_KEPT_MAX = 20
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
        obeyed: int | None = None
        for number, (at, watts) in enumerate(self.limits):
            if at + (self.spec.settle_seconds if number else 0.0) <= at_seconds:
                obeyed = watts
        return obeyed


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
        while lines and lines[-1]["remaining"]:
            lines.pop()  # ignore a partly written change
        whole = text.split(b"\n", len(lines))[: len(lines)]
        self._offset_bytes += sum(len(line) + 1 for line in whole)
        return sum(self._take(line) for line in lines)

    def _read_boards(self) -> None:
        machine = json.loads(self._path.read_bytes())["state"]["machine"]
        self.gpus = {
            str(value["uuid"]): GpuLimitHistory(spec=BOARDS[value["part"]])
            for value in machine["gpus"]
        }

    def _take(self, line: dict[str, object]) -> int:
        at = line["at_seconds"]
        event = line["event"]
        assert isinstance(at, float | int)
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
            self.gpus[uuid].limits.append((float(at), watts))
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
    over: int
    worst_watts: float | None
    now_watts: float | None
    overs: tuple[BudgetViolation, ...] = ()
    """The first violations."""


class BudgetChecker:
    """Checks that the power limits of a rack never exceed its budget."""

    def __init__(
        self, paths: Iterable[Path], *, allowed_watts: float, since_seconds: float
    ) -> None:
        """The budget applies from `since_seconds`, on CLOCK_BOOTTIME."""
        self.machines = [MachineHistory(path) for path in paths]
        self.allowed_watts = allowed_watts
        self.since_seconds = since_seconds
        self._taken: dict[tuple[int, str], int] = {}
        self._due: list[tuple[float, int, int, str, int]] = []
        """Heap of (time, 0 for start or 1 for end, machine, GPU, watts)."""
        self._in_force: dict[tuple[int, str], list[int]] = {}
        self._sum_watts = 0
        self._has_started = False
        self._instants = 0
        self._over = 0
        self._overs: list[BudgetViolation] = []
        self._worst_watts: float | None = None

    def poll(self, now_seconds: float) -> BudgetCheckResult:
        """Read new history and check every instant older than `LATE_SECONDS`.

        Raises:
            OSError, ValueError: a machine's files cannot be read.
        """
        self._read()
        self._check_until(now_seconds - LATE_SECONDS)
        return self._verdict()

    def conclude(self) -> BudgetCheckResult:
        """Recheck the complete history, after all writers have stopped."""
        whole = BudgetChecker(
            [], allowed_watts=self.allowed_watts, since_seconds=self.since_seconds
        )
        self._read()
        whole.machines = self.machines
        whole._take_limits()
        whole._check_until(math.inf)
        return whole._verdict()

    def _read(self) -> None:
        for machine in self.machines:
            machine.read()
        self._take_limits()

    def _take_limits(self) -> None:
        """Queue new limits. The previous one ends when they settle; the highest active one
        counts.
        """
        for number, machine in enumerate(self.machines):
            for uuid, gpu in machine.gpus.items():
                key = (number, uuid)
                limits = gpu.limits
                for index in range(self._taken.get(key, 0), len(limits)):
                    at, watts = limits[index]
                    heapq.heappush(self._due, (at, 0, number, uuid, watts))
                    if index:
                        end = at + gpu.spec.settle_seconds
                        heapq.heappush(self._due, (end, 1, number, uuid, limits[index - 1][1]))
                self._taken[key] = len(limits)

    def _check_until(self, until_seconds: float) -> None:
        while self._due and self._due[0][0] <= until_seconds:
            at = self._due[0][0]
            self._check_start(at)
            self._change_all(at, is_end=False)
            self._check(at)  # limits that start and end at the same instant overlap
            self._change_all(at, is_end=True)
        self._check_start(until_seconds)

    def _check_start(self, before_seconds: float) -> None:
        """Check the limits at `since_seconds`, even if none changes then."""
        if not self._has_started and self._in_force and before_seconds > self.since_seconds:
            self._has_started = True
            self._check(self.since_seconds)

    def _change_all(self, at_seconds: float, *, is_end: bool) -> None:
        """Apply all starts, or all ends, of one instant. Starts sort first."""
        while self._due and self._due[0][:2] == (at_seconds, int(is_end)):
            _, _, number, uuid, watts = heapq.heappop(self._due)
            self._change(number, uuid, watts, is_end=is_end)

    def _change(self, number: int, uuid: str, watts: int, *, is_end: bool) -> None:
        claims = self._in_force.setdefault((number, uuid), [])
        before = max(claims, default=0)
        if is_end:
            claims.remove(watts)
        else:
            claims.append(watts)
        self._sum_watts += max(claims, default=0) - before

    def _check(self, at_seconds: float) -> None:
        if at_seconds < self.since_seconds:
            return
        watts = self._watts()
        self._instants += 1
        self._worst_watts = max(watts, self._worst_watts or 0.0)
        if watts > self.allowed_watts + OVER_WATTS:
            self._over += 1
            if len(self._overs) < OVER_KEPT_MAX:
                self._overs.append(BudgetViolation(at_seconds=at_seconds, watts=watts))

    def _watts(self) -> float:
        """Return the total possible inlet power."""
        chassis = sum(machine.chassis_watts for machine in self.machines)
        return (self._sum_watts + chassis) / SUPPLY_RATIO

    def _verdict(self) -> BudgetCheckResult:
        return BudgetCheckResult(
            instants=self._instants,
            over=self._over,
            worst_watts=self._worst_watts,
            now_watts=self._watts() if self._in_force else None,
            overs=tuple(self._overs),
        )


def total(verdicts: Sequence[BudgetCheckResult]) -> tuple[int, int]:
    """Return the numbers of checks and violations over all racks."""
    return sum(value.instants for value in verdicts), sum(value.over for value in verdicts)
