"""Slow disks, slow or stalled drivers, and misleading draws."""

from functools import cache
from typing import Any

import trio

from esnode.power.enforce.setter import Reply, Request
from simulations.life.cluster import Cluster
from simulations.life.operations import NODES, operation, wait
from simulations.life.sandbox import patch
from simulations.life.server import CURRENT
from simulations.power._defects import KINDS, STALL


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
