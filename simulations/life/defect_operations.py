"""Slow disks, slow or stalled drivers, misleading draws, and a second writer of limits."""

from functools import cache
from typing import Any

import trio

from esnode.drivers.simulated.machine import LimitSet
from esnode.power.enforce.setter import Reply, Request
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.operations import NODES, operation, wait
from simulations.life.sandbox import patch
from simulations.life.server import CURRENT
from simulations.power.defects import KINDS, STALL

_UNDO_SECONDS = 2.0
"""The longest pause between polls, a write, and the GPU's delay in applying it."""
_RAISE_PERIOD_SECONDS = 4


@operation("defects", 3, node=NODES, kind=KINDS)
def defect(life: Cluster, node: str, kind: str) -> None:
    """Give a server a lasting defect, or end it."""
    _install()
    life.server(node).hardware.defects.active ^= {kind}


@operation("defects", 1, node=NODES, seconds=(3, 10))
def stall_driver(life: Cluster, node: str, seconds: int) -> None:
    """Let all of a server's polls and limit writes time out for a while."""
    _install()
    active = life.running(node).hardware.defects.active
    life.disturb(seconds=seconds)
    active.add(STALL)
    wait(life, seconds)
    active.remove(STALL)


@operation("second-writer", 1, node=NODES, raises=(1, 6))
def second_writer(life: Cluster, node: str, raises: int) -> None:
    """Let another program reset a capped server's GPU limits, as a Slurm prolog does."""
    server = life.running(node)
    hardware = server.hardware
    assert server.agent is not None
    gate = server.agent.power.deps.gate
    writer = server.agent.power.limits.writer
    is_healthy = not (hardware.defects.active or any(gpu.faults for gpu in hardware.gpus))
    if not (writer and is_healthy and gate.is_open and gate.is_governed):
        raise Skip
    for _ in range(raises):
        life.disturb()
        life.allow_raise(_UNDO_SECONDS)
        for gpu in hardware.gpus:
            hardware.apply(LimitSet(gpu=gpu.uuid, watts=hardware.original_watts(gpu)))
        wait(life, _RAISE_PERIOD_SECONDS)
    if not life.wait_for(lambda: gate.is_open, seconds=_RAISE_PERIOD_SECONDS):
        life.fail("gate", f"{node} starts no work after a second writer: {gate.reason}")
    if writer.devices.is_any_contested:
        operations.restart(life, node, "kill")  # the alarm would outlast the life


@cache
def _install() -> None:
    """Add the waits that the sandbox's inline threads cannot have."""

    async def call_setter(writer: Any, request: Request) -> Reply:
        defects = CURRENT.get().server.hardware.defects
        gpus = writer.devices.names
        await trio.sleep(defects.call_seconds(request, gpus))
        return defects.answer(request, gpus, writer._setter.ask)

    async def write_late(*arguments: object) -> object:
        await trio.sleep(CURRENT.get().server.hardware.defects.fsync_seconds())
        return await write(*arguments)

    patch("esnode.power.enforce.cap_writer:CapWriter._call_setter", call_setter)
    write = patch("esnode.power.rack.ledger_store:LedgerStore._write_queue", write_late)
