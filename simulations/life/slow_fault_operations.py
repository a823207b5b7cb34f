"""Faults that take minutes to do harm. `operations` describes how to write an operation."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from cluster.base.structs import replace
from esnode.drivers.simulated.machine import (
    CLEAR,
    METER_LOST,
    REFUSE_LIMIT,
    FaultInjected,
    LimitSet,
)
from esnode.drivers.simulated.parts import PARTS
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.operations import NODES, load, operation, wait
from simulations.life.sandbox import patch
from simulations.life.server import REST_WATTS_PER_GPU, Server
from simulations.life.slow_faults import coarsen_meter, freeze_meter, set_uncapped_load

_FALL_SECONDS = "esnode.power.measure.uncapped_estimate:FALL_SECONDS"
_SHORT_FALL_SECONDS = 60.0
"""A life is too short for the reserve's usual ten minutes of decay."""
_LEARN_SECONDS = 33
_LEARN_CYCLES_MAX = 4
_UNPROVED_RATIO = 0.015
"""A noisy meter cannot prove this part of a node's draw. The assumed supply losses cover it."""
_UNDO_SECONDS = 2.0
_ORDERS_SECONDS = 16
"""Earlier commands take effect first, because no agent can lower a limit that a GPU refuses."""
_FANS_WATTS = 80.0
"""The part of each GPU's reserve that follows its load."""
_COOL_WATTS = 15
"""For each GPU. Over a minute, that is within the rise of the fans that a peak's margin covers."""


def _healthy(life: Cluster, node: str) -> Server:
    """Return a server that enforces a budget and has no other fault, or skip the operation."""
    server = life.running(node)
    assert server.agent is not None
    gate = server.agent.power.deps.gate
    hardware = server.hardware
    has_fault = hardware.defects.active or any(gpu.faults for gpu in hardware.gpus)
    if has_fault or server.is_observing or not gate.is_governed:
        raise Skip
    if not life.wait_for(lambda: gate.is_open, seconds=_ORDERS_SECONDS):
        raise Skip
    return server


def _load_rack(life: Cluster, server: Server) -> None:
    """Load every enforcing node, so that no idle peer's watts hide an excess."""
    for peer in life.rack(server.rack):
        if peer.agent and peer.agent.power.deps.gate.is_open:
            load(life, peer.name, 1.0)


def _burst(life: Cluster, server: Server) -> None:
    for ratio in (0.0, 1.0) * 3:
        load(life, server.name, ratio)
        wait(life, 10)


def _keep_raising(life: Cluster, server: Server) -> None:
    """Let another program add 10 W to one GPU's limit every 15 s."""
    hardware = server.hardware
    for _ in range(5):
        gpu = hardware.gpus[0]
        watts = min(hardware.original_watts(gpu), gpu.limit_requested_watts + 10)
        life.disturb()
        life.allow_raise(_UNDO_SECONDS)
        hardware.apply(LimitSet(gpu=gpu.uuid, watts=watts))
        wait(life, 15)
    # The program's last value would remain the GPU's original limit.
    life.allow_raise(_UNDO_SECONDS)
    hardware.apply(LimitSet(gpu=gpu.uuid, watts=hardware.original_watts(gpu)))
    wait(life, 3)


def _crash_without_meter(life: Cluster, server: Server) -> None:
    with _fault(server, METER_LOST):
        operations.restart(life, server.name, "kill")
        wait(life, 20)


@contextmanager
def _fault(server: Server, kind: str) -> Iterator[None]:
    gpu = server.hardware.gpus[-1].uuid
    server.hardware.apply(FaultInjected(gpu=gpu, kind=kind))
    yield
    server.hardware.apply(FaultInjected(gpu=gpu, kind=CLEAR))


_SECOND_FAULTS: dict[str, Callable[[Cluster, Server], None]] = {
    "bursts": _burst,
    "raises": _keep_raising,
    "crash": _crash_without_meter,
}


def _has_learned(life: Cluster, server: Server) -> bool:
    if not (writer := server.agent and server.agent.power.limits.writer):
        return False
    needed_watts = REST_WATTS_PER_GPU * len(server.hardware.gpus)
    learned_watts = writer.devices.chassis.rest_watts
    life.trace(f"{server.name} reserves {learned_watts} W, and needs {needed_watts} W")
    return learned_watts >= needed_watts - _UNPROVED_RATIO * (writer.devices.cap_watts or 0)


@operation("slow-faults", 1, node=NODES, second_fault=tuple(_SECOND_FAULTS))
def low_reserve(life: Cluster, node: str, second_fault: str) -> None:
    """Run an agent with half the reserve that it needs. Once learned, the rest must stay."""
    server = _healthy(life, node)
    life.allow_raise(_LEARN_SECONDS)
    server.reserve_ratio = 0.5
    operations.restart(life, node, "stop")
    for ratio in (0.0, 1.0) * _LEARN_CYCLES_MAX:
        # No agent can cover a load before its meter has shown it.
        life.allow_raise(_LEARN_SECONDS + 1)
        life.disturb(seconds=_LEARN_SECONDS)
        load(life, node, ratio)
        wait(life, _LEARN_SECONDS)
        if ratio and _has_learned(life, server):
            break

    # Jobs can keep the load from changing, and the agent from learning its meter's timing.
    if _has_learned(life, server):
        _load_rack(life, server)
        usual_seconds: float = patch(_FALL_SECONDS, _SHORT_FALL_SECONDS)
        _SECOND_FAULTS[second_fault](life, server)
        patch(_FALL_SECONDS, usual_seconds)
    server.reserve_ratio = 1.0
    operations.restart(life, node, "stop")
    wait(life, 5)


@operation("slow-faults", 1, node=NODES, kind=("frozen", "coarse"))
def faulty_meter(life: Cluster, node: str, kind: str) -> None:
    """Let a busy server's meter freeze or lose its resolution, while the load comes and goes."""
    server = _healthy(life, node)
    _load_rack(life, server)
    wait(life, 30)
    freeze_meter(server, is_frozen=kind == "frozen")
    coarsen_meter(server, 25 * len(server.hardware.gpus) if kind == "coarse" else 0)
    _burst(life, server)
    freeze_meter(server, is_frozen=False)
    coarsen_meter(server, 0)


@operation("slow-faults", 1, cause=("load", "heat"))
def fans(life: Cluster, cause: str) -> None:
    """Let all fans follow their GPUs' load from now on, or follow a room that cools and warms."""
    if cause == "load":
        PARTS["h100"] = replace(PARTS["h100"], fans_watts=_FANS_WATTS)
        return
    for second in range(-30, 61):
        cooling_ratio = min(1 + second / 30, 1 - second / 60)
        set_uncapped_load(REST_WATTS_PER_GPU - _COOL_WATTS * cooling_ratio)
        wait(life, 1)


@operation("slow-faults", 1, node=NODES)
def lasting_writer(life: Cluster, node: str) -> None:
    """Let another program raise a limit of a busy server a little, again and again."""
    server = _healthy(life, node)
    _load_rack(life, server)
    _keep_raising(life, server)
    operations.restart(life, node, "kill")  # the alarm would outlast the life


@operation("slow-faults", 1, node=NODES)
def refuse_limits(life: Cluster, node: str) -> None:
    """Let a GPU refuse every limit while its server's peers ask for its watts."""
    server = _healthy(life, node)
    load(life, node, 1.0)
    wait(life, _ORDERS_SECONDS)
    with _fault(server, REFUSE_LIMIT):
        _load_rack(life, server)
        load(life, node, 0.0)
        wait(life, 20)
    life.disturb(seconds=10)
    wait(life, 10)
