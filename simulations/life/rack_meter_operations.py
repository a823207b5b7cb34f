"""Racks whose nodes have no meter of their own, and a PDU that misleads them."""

from collections.abc import Iterator
from contextlib import suppress

from esnode.drivers.simulated.machine import CLEAR, METER_LOST, FaultInjected
from simulations.life.cluster import ADMIN, Cluster, Skip
from simulations.life.feeds import NAMES, wire
from simulations.life.lower_bound import is_exempt
from simulations.life.operations import NODES, budget, load, operation, wait
from simulations.life.server import Server

_PEAK_RATIO = 1.2
_FOLLOW_SECONDS = 100
"""A node distrusts a meter for a minute after a fault, and a lost node meter's value lasts 30 s."""
_MINUTE_SECONDS = 65
_STUCK_SECONDS = 20


@operation("rack-meter", 2, node=NODES, state=("lost", "lost", "ok"))
def node_meter(life: Cluster, node: str, state: str) -> None:
    """Break or repair a node's own meter."""
    hardware = life.server(node).hardware
    gpu = hardware.gpus[-1]
    if gpu.faults != (() if state == "lost" else (METER_LOST,)):
        raise Skip  # nothing to do, or clearing would end another fault too
    hardware.apply(FaultInjected(gpu=gpu.uuid, kind=METER_LOST if state == "lost" else CLEAR))


@operation("rack-meter", 3, node=NODES, ratio=(0.2, 0.4, 0.7))
def pdu_only(life: Cluster, node: str, ratio: float) -> None:
    """Replace a rack's node meters by its PDUs, set a peak, and load the rack for a minute."""
    rack = life.running(node).rack
    wire(life, rack)
    for server in life.rack(rack):
        with suppress(Skip):
            node_meter(life, server.name, "lost")
    with suppress(Skip):  # the meters stay
        budget(life, node, ratio, _PEAK_RATIO, ADMIN, 0)
    for server in life.rack(rack):
        if server.agent:
            load(life, server.name, 1.0)
    wait(life, _MINUTE_SECONDS)
    if not life.wait_for(lambda: not any(_unused(life, rack)), seconds=_FOLLOW_SECONDS):
        life.fail("rack-meter", next(_unused(life, rack)))


@operation("rack-meter", 1, node=NODES, ratio=(0.0, 1.0))
def stick_pdus(life: Cluster, node: str, ratio: float) -> None:
    """Freeze the readings of a rack's PDUs for a while, as a node's load changes."""
    server = life.running(node)
    config = life.config(server.rack)
    if config and config.fallback:
        raise Skip  # a stuck meter counts as a lost feed
    states = wire(life, server.rack).states
    before = dict(states)
    states.update(dict.fromkeys(NAMES, "stuck"))
    load(life, node, ratio)
    wait(life, _STUCK_SECONDS)
    states.update(before)


def _unused(life: Cluster, rack: str) -> Iterator[str]:
    """Yield why a node of a healthy rack follows no meter."""
    servers = life.rack(rack)
    is_healthy = (
        set(wire(life, rack).states.values()) == {"ok"}
        and all(map(_reports_its_gpus, servers))
        and not any(server.rack == rack for server in life.destroyed.values())
        and not is_exempt(life, rack)
    )
    if not is_healthy:
        return
    for server in servers:
        assert server.agent is not None
        tracker = server.agent.power.deps.demand_estimator.tracker
        if tracker.rack_meter_problem:
            yield f"{server.name} follows no meter: the rack meter {tracker.rack_meter_problem}"


def _reports_its_gpus(server: Server) -> bool:
    has_fault = any(set(gpu.faults) - {METER_LOST} for gpu in server.hardware.gpus)
    return server.agent is not None and not has_fault
