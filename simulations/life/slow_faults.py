"""Faults that build up over minutes: frozen and coarse meters, fans, and a low reserve.

These helpers change the simulated hardware or an agent's settings. `slow_fault_operations` makes
operations of them.
"""

from functools import cache
from typing import Any

from cluster.base.structs import replace
from esnode.drivers.simulated.parts import PARTS
from simulations.life.sandbox import patch
from simulations.life.server import CURRENT, Server

_frozen: set[str] = set()
_step_watts: dict[str, float] = {}
_wrong_watts: dict[str, float] = {}
_shown_watts: dict[str, float] = {}
"""All four are by the server's name."""


def freeze_meter(server: Server, *, is_frozen: bool) -> None:
    """Let a server's meter repeat its last value, also to the next agent, or refresh again."""
    install_meters()
    if is_frozen:
        _frozen.add(server.name)
    else:
        _frozen.discard(server.name)


def coarsen_meter(server: Server, step_watts: float) -> None:
    """Round a server's meter to steps of this size; 0 ends that."""
    install_meters()
    _step_watts[server.name] = step_watts


def falsify_meter(server: Server, watts: float) -> None:
    """Let a server's meter show these watts, whatever the server draws; 0 ends that."""
    install_meters()
    _wrong_watts[server.name] = watts


@cache
def install_meters() -> None:
    """Put the faults between every simulated meter and its agent."""

    def read_meter(driver: Any) -> float:
        name = CURRENT.get().server.name
        watts: float = read(driver)
        if name not in _frozen or name not in _shown_watts:
            step = _step_watts.get(name)
            _shown_watts[name] = round(watts / step) * step if step else watts
        return _wrong_watts.get(name) or _shown_watts[name]

    read = patch("esnode.drivers.simulated.driver:SimulatedGpus.chassis_power_watts", read_meter)


def set_uncapped_load(watts_per_gpu: float) -> None:
    """Set what fans and CPUs draw at full speed in every server, as the room's heat does."""
    PARTS["h100"] = replace(PARTS["h100"], chassis_share_watts=watts_per_gpu)
