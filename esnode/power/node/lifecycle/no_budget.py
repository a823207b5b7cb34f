"""Manages the limits of a node that knows no budget: it is missing, unreadable or removed.

A node that has lost its state cannot know whether its rack has a power budget. Two things say that
it may: the setting `power_budget_racks`, and the *budget marker*, a file outside the state
directory that the node writes while it enforces a budget.

A *hold* closes the gate and keeps every device at its lowest limit; in shadow mode it writes no
limit. It applies while a budget may cover the node, according to `power_budget_racks` or to the
budget marker.

Invariant: limits rise again only once it is known that no budget applies, or once a budget is known
and allows it.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from cluster.power.ledger.domain_config import domain_configs_of
from esnode.model.readings.limits import Limit
from esnode.power.enforce.boot_records import (
    has_budget_limits,
    has_held_limits,
    record_budget_limits,
    record_held_limits,
)
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.mode import Budget
from esnode.power.node.dependencies import MachineHardware, NoPowerHardware, PowerDependencies
from esnode.power.node.limit_manager import LimitManager

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost
    from esnode.power.rack.offline import OfflineHost

_NO_BUDGET = (
    "power_budget_racks requires a power budget, but {missing}. If {folder} is not mounted, "
    "mount it and restart the agent; otherwise run `esnode {command}`. To run without a budget, "
    "remove that setting and restart the agent"
)
_REMOVED_BUDGET = (
    "power_budget_racks names {rack}, whose budget was removed: take the rack out of that setting "
    "and restart the agent"
)
_LOST_BUDGET = (
    "this node enforced {budget}, but {missing}. If {folder} is not mounted, mount it and restart "
    "the agent; otherwise run `esnode {command}`. If that budget no longer covers this machine, "
    "delete {marker}"
)
_NOT_RESTORED = (
    "the power budget was removed, but a device has not accepted its original limit; retrying. "
    "See `esnode power status --gpus`"
)
HOLD_SECONDS = 1.0
"""Interval for reapplying the cap, to undo external raises and driver reloads."""
_RETRY_SECONDS = 5.0


class NoBudgetHold:
    """Fails closed while a budget may apply, and undoes that when none does."""

    def __init__(
        self, deps: PowerDependencies, hardware: MachineHardware, is_settable: Callable[[], bool]
    ) -> None:
        self._deps = deps
        self._hardware = hardware
        self._is_settable = is_settable
        self._limits_before_hold: tuple[Limit, ...] = ()
        self.was_held = False
        """Whether a hold has begun, and has not been undone or replaced by a budget."""
        self.restore_error = ""
        """The alarm while a device rejects its original limit; otherwise empty."""

    @property
    def reason(self) -> str:
        """Why the node is held; otherwise empty."""
        return self._deps.facts.hold_reason

    @reason.setter
    def reason(self, reason: str) -> None:
        self._deps.record(hold_reason=reason)

    def forget(self) -> None:
        """Drop what a hold would restore, because a budget has taken over or was removed."""
        self.was_held = False
        self._limits_before_hold = ()

    async def hold(self, reason: str) -> None:
        """Close the gate and keep every device that accepts a limit lowest, until cancelled."""
        self._deps.record(budget=Budget.EXPECTED, hold_reason=reason)
        self.was_held = True
        writer = self._hardware
        try:
            if isinstance(writer, NoPowerHardware) or self._deps.settings.is_observing:
                await trio.sleep_forever()
            assert isinstance(writer, CapWriter)
            while not self._is_settable():  # noqa: ASYNC110  # discovery is polled too
                await trio.sleep(HOLD_SECONDS)
            store = self._deps.ledger_store
            # The record lets a later agent undo the hold. A hung disk must not delay the hold.
            with trio.move_on_after(HOLD_SECONDS):
                await store.in_thread(record_held_limits, store.folder, True)
            if writer.devices.cap_watts is None:
                self._limits_before_hold = tuple(
                    Limit(device=part.range.device, watts=part.enforced_watts)
                    for part in writer.devices.parts()
                    if part.enforced_watts
                )
            await hold_lowest(writer, None, reason)
        finally:
            self.reason = ""

    def why_budget_required(self, host: ClusterHost | OfflineHost | None) -> str:
        """Return why a node that knows no budget must start no work; empty if it may.

        A budget is required by the setting `budget_racks`, or by a marker file that shows that this
        node had a budget before.
        """
        deps = self._deps
        marker = self._deps.budget_marker
        racks = deps.settings.budget_racks
        folder = deps.ledger_store.state_folder
        rack = None if host is None else host.keys.identity.rack
        if rack is None:
            missing = "this node is in no cluster"
            command = "cluster join"
        else:
            missing = f"none is known for {rack}"
            command = f"power budget set {rack} WATTS"
        if rack in racks and deps.rack_state.removed:
            return _REMOVED_BUDGET.format(rack=rack)
        if rack in racks or (racks and rack is None):
            return _NO_BUDGET.format(missing=missing, folder=folder, command=command)
        if not marker.exists or (host is not None and self.is_marker_released(host)):
            return ""
        return _LOST_BUDGET.format(
            budget=f"the power budget of {marker.budget.rack}" if marker.budget else "a budget",
            missing="is in no cluster now" if rack is None else missing,
            folder=folder,
            command=command,
            marker=marker.path,
        )

    def is_marker_released(self, host: ClusterHost | OfflineHost) -> bool:
        """Whether the operator log has ended the marked budgets of a node that now has none."""
        budget = self._deps.budget_marker.budget
        identity = host.keys.identity
        if budget is None or budget.is_of(identity):
            return bool(self._deps.rack_state.removed)
        configs = domain_configs_of(host.peer.roster.log, include_removed=True)
        return budget.has_ended(identity, configs)

    @property
    def may_require_budget(self) -> bool:
        """Whether the node must fail closed while it does not know its cluster."""
        return bool(self._deps.settings.budget_racks) or self._deps.budget_marker.exists

    async def lift_removed_budget(self, limits: LimitManager, is_static: bool) -> None:
        """Restore the original limits once, retrying until that succeeds, and open the gate."""
        deps = self._deps
        store = self._deps.ledger_store
        reason = "the power budget was removed"
        writer = limits.writer
        self.forget()
        was_capped = await store.in_thread(has_budget_limits, store.folder)
        was_capped = was_capped or await store.in_thread(has_held_limits, store.folder)
        if writer is None or is_static or not (was_capped or writer.devices.cap_watts):
            deps.record(budget=Budget.NONE)
            return
        is_restored = await limits.restore_defaults(reason)
        deps.record(budget=Budget.NONE)
        try:
            while not is_restored:
                self.restore_error = _NOT_RESTORED
                await trio.sleep(_RETRY_SECONDS)
                is_restored = await limits.restore_defaults(reason)
        finally:
            self.restore_error = ""
        await store.in_thread(record_budget_limits, store.folder, False)
        await store.in_thread(record_held_limits, store.folder, False)
        await trio.sleep(deps.settings.settle_seconds)
        await writer.poll()  # devices apply a limit late

    async def release(self) -> None:
        """Open the gate, after undoing a hold that turned out to be unnecessary."""
        store = self._deps.ledger_store
        writer = self._hardware
        limits = self._limits_before_hold
        if isinstance(writer, CapWriter) and not self._deps.settings.static_reason:
            was_held = await store.in_thread(has_held_limits, store.folder)
            if was_held and not await store.in_thread(has_budget_limits, store.folder):
                limits = writer.devices.restored_limits()  # the hold may be an earlier agent's
            if limits:
                writer.devices.set_cap(None)
                await writer.write(limits, "no power budget applies")
                await store.in_thread(record_held_limits, store.folder, False)
            for limit in limits:
                writer.devices.external_writers.forget(limit.device)
        self.forget()
        self._deps.record(budget=Budget.NONE)


async def hold_lowest(hardware: CapWriter, floor_watts: int | None, reason: str) -> None:
    """Enforce the lower of the node's lowest cap and its slot's floor, until cancelled.

    With an unknown allocation only the lowest cap is safe, and a reboot resets devices to defaults.
    """
    devices = hardware.devices
    while True:
        await hardware.poll()
        lowest = devices.lowest_watts
        cap_watts = lowest if floor_watts is None else min(lowest, floor_watts)
        await hardware.set_cap(cap_watts, reason, _ignore_poll, is_overtaken=_skip_confirmation)
        await trio.sleep(HOLD_SECONDS)


def _ignore_poll(in_force_watts: int | None, started_at: float) -> None:
    """Discard a poll result: no shares are traded and the gate is closed."""


def _skip_confirmation() -> bool:
    """Skip the wait for confirmation; the next iteration checks again."""
    return True
