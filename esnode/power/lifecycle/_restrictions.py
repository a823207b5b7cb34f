"""Carries through a restart the restrictions that no operator record or ledger holds.

They are the emergency cuts, what a lost meter last showed, and the time by which a temporary limit
was running. All of them only lower a cap, and each ends by its usual rule after it is restored.
"""

from typing import Annotated

import msgspec
import trio

from cluster.rack.emergency import MILLION
from esnode.power._mode import Budget
from esnode.power.dependencies import PowerDependencies
from esnode.power.rack._limit_clock import ClockMemory
from esnode.power.rack._meter_memory import MeterMemory
from esnode.runtime._beat import next_snapshot
from esnode.runtime.state_file import StateFile

_FILE = "restrictions.json"
_REFRESH_SECONDS = 60.0
"""Measured values change all the time, so they alone are written only this often."""


class Restrictions(msgspec.Struct, kw_only=True):
    """The file's content."""

    cuts_ppm: dict[str, Annotated[int, msgspec.Meta(ge=0, le=MILLION)]] = {}
    """By the domain's ID."""
    clock: ClockMemory | None = None
    meters: MeterMemory = msgspec.field(default_factory=MeterMemory)


async def keep_restrictions(
    deps: PowerDependencies, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Restore the last agent's restrictions, and then persist this agent's until cancelled."""
    file = StateFile(deps.ledger_store.folder / _FILE, Restrictions)
    boot_id = deps.read_boot_id()
    stored = await file.load()
    if file.error:
        deps.alarm(f"an emergency throttle from before this start may be lost: {file.error}")
    deps._cuts_ppm.update(stored.cuts_ppm)
    deps.meters._restore(stored.meters)
    if stored.clock is not None:
        deps.rack_state._limit_clock.restore(stored.clock, boot_id)
    task_status.started()

    saved_outline = None
    due_seconds = 0.0
    while True:
        await next_snapshot(1.0)
        if deps.facts.budget is Budget.NONE:
            deps._cuts_ppm.clear()
            present = Restrictions()
        elif deps.facts.budget is Budget.GOVERNED and deps.rack_state.domain_configs:
            present = Restrictions(
                cuts_ppm={key: ppm for key, ppm in deps._cuts_ppm.items() if ppm},
                clock=deps.rack_state._limit_clock.memory(boot_id),
                meters=deps.meters._memory(),
            )
        else:
            continue  # the agent does not know its budgets yet, so the file knows better
        outline = _outline(present, deps)
        if outline != saved_outline or deps.clock() >= due_seconds:
            await file.save(present)  # the gate's writer reports disk errors
            saved_outline = outline
            due_seconds = deps.clock() + _REFRESH_SECONDS


def _outline(present: Restrictions, deps: PowerDependencies) -> object:
    """Return the part whose change is written at once. A meter's failure is among the alarms."""
    return (
        present.cuts_ppm,
        present.clock and present.clock.running,
        tuple(present.meters.loads),
        tuple(deps.meters.alarms(is_throttled=False)),
    )
