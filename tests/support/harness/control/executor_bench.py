"""Runs the component that carries out an agent's automatic actions, such as killing a process.

It writes real files, and a test advances its clocks.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import trio

from esnode.control.audit import AuditEntry, read_entries
from esnode.control.executor import ActionExecutor, Clocks
from esnode.control.guardrails.leases import Lease, LeaseKind
from esnode.control.guardrails.types import Mode
from tests.support.builders.action_cases import COOLING, REAPING


@dataclass
class Bench:
    """A state directory and clocks for the component that carries out a node's automatic actions.

    A test can restart that component on the same directory.
    """

    folder: Path
    now: float = 0.0
    unix: float = 1_800_000_000.0
    alarms: list[str] = field(default_factory=list)
    restored: list[str] = field(default_factory=list)
    can_restore: bool = True

    @property
    def control(self) -> Path:
        return self.folder / "control"

    def make(self, mode: Mode = Mode.ENFORCE) -> ActionExecutor:
        async def restore(lease: Lease) -> bool:
            self.restored.append(f"{lease.target} {lease.original}")
            return self.can_restore

        return ActionExecutor(
            (REAPING, COOLING),
            {"reaping": mode, "cooling": mode},
            self.folder,
            clocks=Clocks(
                boottime=lambda: self.now, monotonic=lambda: self.now, unix=lambda: self.unix
            ),
            notify=self.alarms.append,
            restores={LeaseKind.CPU_WEIGHT: restore},
        )

    @asynccontextmanager
    async def life(self, mode: Mode = Mode.ENFORCE) -> AsyncIterator[ActionExecutor]:
        executor = self.make(mode)
        async with trio.open_nursery() as nursery:
            await nursery.start(executor.run)
            self.pass_by(100.0)  # skip the settling period, in which no action is allowed
            yield executor
            nursery.cancel_scope.cancel()

    def pass_by(self, seconds: float) -> None:
        self.now += seconds
        self.unix += seconds

    def entries(self, phase: str) -> list[AuditEntry]:
        return [one for one in read_entries(self.control) if one.text("phase") == phase]
