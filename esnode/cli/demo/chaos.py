"""Fault injection for `esnode demo --chaos`."""

import random

from cluster.base.structs import dataclass
from esnode.cli.demo.cluster import DemoNode

DOWN_SECONDS = 15.0
"""Long enough to be declared failed, which takes about 3 s on loopback."""
FROZEN_SECONDS = 6.0
UP_SECONDS = 10.0
FREEZE_RATIO = 0.4
"""Fraction of faults that freeze an agent instead of killing it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Victim:
    machine: DemoNode
    until_seconds: float


class Chaos:
    """Kills or freezes one agent at a time, then restores it."""

    def __init__(self, machines: list[DemoNode], rng: random.Random) -> None:
        self._machines = machines
        self._rng = rng
        self._victim: _Victim | None = None
        self._next_seconds: float | None = None
        """When the next fault is due, on the clock of `play`."""
        self.faults = 0
        self.events: list[str] = []

    def play(self, now: float) -> None:
        """Inject or end a fault if one is due."""
        victim = self._victim
        if victim is not None:
            if now >= victim.until_seconds:
                self._restore(victim.machine)
                self._victim = None
                self._next_seconds = now + UP_SECONDS
        elif self._next_seconds is None:
            self._next_seconds = now + UP_SECONDS
        elif now >= self._next_seconds:
            self._victim = self._inject_fault(now)

    def end(self) -> None:
        """Restore the current victim."""
        if self._victim is not None:
            self._restore(self._victim.machine)
            self._victim = None

    def _inject_fault(self, now: float) -> _Victim | None:
        running = [node for node in self._machines if node.is_running]
        if not running:
            return None
        machine = self._rng.choice(running)
        self.faults += 1
        if self._rng.random() < FREEZE_RATIO:
            machine.freeze()
            self.events.append(f"{machine.name} is stopped (SIGSTOP) for {FROZEN_SECONDS:g} s")
            return _Victim(machine=machine, until_seconds=now + FROZEN_SECONDS)
        machine.kill()
        self.events.append(f"{machine.name} is killed with -9")
        return _Victim(machine=machine, until_seconds=now + DOWN_SECONDS)

    def _restore(self, machine: DemoNode) -> None:
        if machine.is_frozen:
            machine.thaw()
            self.events.append(f"{machine.name} is resumed")
        else:
            machine.start()
            self.events.append(f"{machine.name} is started again")
