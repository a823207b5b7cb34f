"""The power gate blocks new workloads until the node's draw is known to be within its cap.

Jobs and simulated loads wait on `PowerGate`. Boot-time units are other processes, so they read the
gate file instead. `esnode.power.mode` decides the gate's state.

Invariant: on a node that enforces a budget, an open gate never carries over to another boot,
because a reboot resets the devices' power limits.
"""

import json
from pathlib import Path
from typing import Protocol

import trio

FOLDER = "power"
"""Relative to the state directory."""
FILE = "gate.json"
SCHEMA = "esnode.power_gate/1"


class WorkloadGate(Protocol):
    """Read-only interface to the power gate."""

    @property
    def is_open(self) -> bool:
        """Whether work may be started now."""
        ...

    @property
    def reason(self) -> str:
        """Why the gate is closed; empty if open."""
        ...


class PowerGate:
    """The agent's power gate, initially closed.

    The gate is open exactly when it has no reason to be closed.
    """

    def __init__(self, reason: str = "the agent is starting") -> None:
        self._reason = reason
        self.is_governed = False
        """Whether a budget controls the gate, which then counts as closed after a reboot."""
        self._changed = trio.Event()

    @property
    def is_open(self) -> bool:
        """Whether work may be started now."""
        return not self.reason

    @property
    def reason(self) -> str:
        """Why the gate is closed; empty if open."""
        return self._reason

    async def wait_change(self) -> None:
        """Wait until the gate's state or reason changes."""
        await self._changed.wait()

    def update(self, reason: str, *, is_governed: bool) -> None:
        """Replace the gate's state. An empty reason opens it."""
        before = self.reason, self.is_governed
        self._reason = reason
        self.is_governed = is_governed
        self._notify(before)

    def open(self, *, is_governed: bool = False) -> None:
        """Allow new workloads."""
        self.close("", is_governed=is_governed)

    def close(self, reason: str, *, is_governed: bool = False) -> None:
        """Block new workloads."""
        self.update(reason, is_governed=is_governed or self.is_governed)

    def _notify(self, before: tuple[str, bool]) -> None:
        """Wake the waiting tasks if the reason or `is_governed` differs from `before`."""
        if (self.reason, self.is_governed) == before:
            return
        # A `trio.Event` cannot be cleared, so later waiters get a new one.
        changed = self._changed
        self._changed = trio.Event()
        changed.set()


def gate_document(gate: PowerGate, *, boot_id: str) -> str:
    """Serialize the gate for scripts. The document is valid only for this boot."""
    document = {
        "schema": SCHEMA,
        "boot_id": boot_id,
        "is_open": gate.is_open,
        "is_governed": gate.is_governed,
        "reason": gate.reason,
        "has_originals": True,  # absent after a rollback, which makes original-limits.json stale
    }
    return json.dumps(document) + "\n"


def why_gate_closed(file: Path, *, boot_id: str) -> str | None:
    """Read a gate file and return why work cannot start, or None if it can.

    A missing file means that no budget was ever enforced, so work can start.
    """
    try:
        document = json.loads(file.read_text(encoding="utf-8"))
        if document["is_governed"] is False:
            return None
        if document["boot_id"] != boot_id:
            return "the node rebooted and its power cap is not set yet"
        if document["is_open"] is True:
            return None
        return f"the power gate is closed: {document['reason']}"
    except FileNotFoundError:
        return None
    except OSError, ValueError, KeyError, TypeError:
        # Fail closed: the damaged file may be that of a node with a budget.
        return f"{file} cannot be read"
