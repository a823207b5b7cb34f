"""The default reserve for everything that has no power limit, from a node's devices.

A node's cap must cover fans, memory, network cards and any CPU without a limit. The *reserve* is
the power set aside for them, unless an operator has measured it and set `power_rest_watts`.
"""

from collections.abc import Collection, Container

from esnode.model.readings.limits import LimitRange
from esnode.power.measure.uncapped_bound import (
    REST_BASE_WATTS,
    REST_PER_GPU_WATTS,
    extra_reserve_watts,
)

_WORKSTATION_CARDS_MAX = 4
"""More cards need a server's chassis, with its fans and CPUs."""
_WORKSTATION_BASE_WATTS = 150
_WORKSTATION_PER_CARD_WATTS = 25
_WORKSTATION_CPU_WATTS = 300
"""Estimates that total 500 W with two cards. A Threadripper with two cards had about 300 W of other
load (mitchross/talos-argocd-proxmox, pull request 1845).
"""
_SERVER_CPU_WATTS = 400
"""For a CPU whose firmware names no limit. A Xeon 8480 has a TDP of 350 W, an EPYC 9654 360 W."""
_SOCKETS_MAX = 2
"""GPU servers have no more, whereas a virtual machine can show a socket for each core."""


def is_workstation(devices: Collection[LimitRange]) -> bool:
    """Whether these are a few cards that cool themselves, and at most one CPU."""
    gpus = [device for device in devices if device.kind == "gpu"]
    return (
        0 < len(gpus) <= _WORKSTATION_CARDS_MAX
        and all(gpu.is_workstation_card for gpu in gpus)
        and len(devices) - len(gpus) <= 1
    )


def default_reserve_watts(
    devices: Collection[LimitRange],
    superchips: Container[str] = (),
    *,
    may_be_workstation: bool = True,
) -> int:
    """Return the reserve of a node without `power_rest_watts`.

    `superchips` names the GPUs that are part of a module, which needs no large fans.
    """
    gpus = [device for device in devices if device.kind == "gpu"]
    if may_be_workstation and is_workstation(devices):
        has_cpu_limit = len(devices) > len(gpus)
        cpu_watts = 0 if has_cpu_limit else _WORKSTATION_CPU_WATTS
        return _WORKSTATION_BASE_WATTS + cpu_watts + _WORKSTATION_PER_CARD_WATTS * len(gpus)
    extras = (
        extra_reserve_watts(gpu.maximum_watts) for gpu in gpus if gpu.device not in superchips
    )
    return REST_BASE_WATTS + REST_PER_GPU_WATTS * len(gpus) + sum(extras)


def uncapped_cpus_watts(
    devices: Collection[LimitRange], firmware_watts: Collection[int], socket_count: int
) -> int:
    """Return what a server's default reserve adds for the CPUs that accept no power limit.

    The floor counts a CPU with a limit on top of the reserve, so one without must count too.
    `firmware_watts` has the fixed limits of those CPUs that show one.
    """
    limited_count = sum(device.kind == "cpu" for device in devices)
    known_count = limited_count + len(firmware_watts)
    if is_workstation(devices) and max(known_count, socket_count) <= 1:
        return 0  # its reserve has an allowance for one CPU
    unknown_count = max(0, min(socket_count, _SOCKETS_MAX) - known_count)
    return sum(firmware_watts) + _SERVER_CPU_WATTS * unknown_count
