"""A machine whose account cannot be relied on, or not kept: what its hardware is held to meanwhile.

Its own file because this is not governing: no share says what may be drawn, so nothing above the
lowest may be, and after a reboot the devices are at their defaults. Only machines that may hold
watts of a rack are held. It must not know why the account is of no use.
"""

import trio

from esnode.power.cap_writer import PowerHardware

HOLD_SECONDS = 1.0
"""Between two looks: what somebody raised, or a driver that was loaded anew, is lowered again."""


async def hold_lowest(hardware: PowerHardware, floor_watts: int | None, reason: str) -> None:
    """Keep the machine at the lowest that it can keep, or at its slot's floor, until cancelled."""
    devices = hardware.devices
    while True:
        await hardware.look()
        lowest = devices.lowest_watts
        cap_watts = lowest if floor_watts is None else min(lowest, floor_watts)
        await hardware.set_cap(cap_watts, reason, _ignore, is_overtaken=_is_true)
        await trio.sleep(HOLD_SECONDS)


def _ignore(in_force_watts: int | None, begun: float) -> None:
    """Nobody asks what is in force: nothing is given away, and the gate is shut."""


def _is_true() -> bool:
    """The next round looks whether it is obeyed."""
    return True
