"""Fail-safe cap for a node that may hold shares but cannot use its ledger.

With an unknown allocation only the lowest cap is safe, and a reboot resets devices to defaults.
"""

import trio

from esnode.power.cap_writer import CapWriter

HOLD_SECONDS = 1.0
"""Interval for reapplying the cap, to undo external raises and driver reloads."""


async def hold_lowest(hardware: CapWriter, floor_watts: int | None, reason: str) -> None:
    """Enforce the lower of the node's lowest cap and its slot's floor, until cancelled."""
    devices = hardware.devices
    while True:
        await hardware.look()
        lowest = devices.lowest_watts
        cap_watts = lowest if floor_watts is None else min(lowest, floor_watts)
        await hardware.set_cap(cap_watts, reason, _ignore, is_overtaken=_is_true)
        await trio.sleep(HOLD_SECONDS)


def _ignore(in_force_watts: int | None, begun: float) -> None:
    """Discard a poll result: no shares are traded and the gate is closed."""


def _is_true() -> bool:
    """Skip the wait for confirmation; the next iteration checks again."""
    return True
