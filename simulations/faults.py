"""Fault injection for processes, hosts and disks."""

import math
from collections.abc import Iterable

from cluster.gossip.messages import Address
from simulations.fleet import Fleet
from simulations.node import Clock, Node
from simulations.processor import Processor


def crash(node: Node, *, is_host_up: bool) -> None:
    """Kill the process. Its host refuses traffic if up, and drops it otherwise."""
    node.end()
    node.is_host_up = is_host_up


def pause(node: Node) -> None:
    """Suspend the process, like SIGSTOP. Datagrams queue until the socket buffer is full."""
    node.is_paused = True


def resume(fleet: Fleet, node: Node) -> None:
    """Resume a suspended process."""
    node.is_paused = False
    fleet.serve(node)
    fleet.wake(node)


def restart(fleet: Fleet, node: Node, *, is_host_up: bool = True) -> None:
    """Kill the process and restart it immediately from its persisted state."""
    crash(node, is_host_up=is_host_up)
    fleet.start(node)


def reset_disk(node: Node) -> None:
    """Erase all persisted state except the key. The caller must restart the node."""
    node.epoch = 0
    node.heads = {}
    node.records = []


def move(fleet: Fleet, node: Node, address: Address) -> None:
    """Change a running node's address. Traffic to the old address is lost."""
    del fleet.by_address[node.address]
    node.address = address
    fleet.by_address[address] = node
    fleet.ask(node, lambda core, now: core.move((address,), now))


def slow(fleet: Fleet, node: Node, work_seconds: tuple[float, float]) -> None:
    """Make each datagram block the node for a random time within `work_seconds`."""
    node.work_seconds = work_seconds
    node.work_chance = fleet.world.chance(f"work of {node.number}")


def share_cpu(
    fleet: Fleet, nodes: Iterable[Node], cores_count: int, datagram_seconds: float
) -> None:
    """Run nodes on one shared CPU, at a mean cost of `datagram_seconds` per datagram."""
    processor = Processor(cores_count)
    for node in nodes:
        slow(fleet, node, (0.5 * datagram_seconds, 1.5 * datagram_seconds))
        node.processor = processor


def speed_up(fleet: Fleet, node: Node) -> None:
    """Restore a slowed node to full speed."""
    node.work_chance = None
    node.is_serving = False
    node.busy_until_seconds = -math.inf
    fleet.serve(node)
    fleet.wake(node)


def cut_off(fleet: Fleet, nodes: Iterable[Node], *, side: int = 1) -> None:
    """Partition these nodes from the rest."""
    for node in nodes:
        fleet.network.put(node.address, side)
    fleet.network.cut(0, side)


def clone(fleet: Fleet, node: Node, address: Address) -> Node:
    """Clone a node's disk onto a second machine: same key and epoch, different address."""
    twin = Node(
        number=len(fleet.nodes),
        signer=node.signer,
        introduction=node.introduction,
        address=address,
        clock=Clock(),
        epoch=node.epoch - 1,
        heads=dict(node.heads),
        records=list(node.records),
        enrolment=node.enrolment,
        known=dict(node.known),
        seeds=node.seeds,
    )
    fleet.nodes.append(twin)
    fleet.by_address[address] = twin
    return twin
