"""Routine work on one node. `operations` describes how to write an operation."""

from math import inf

from esnode.client import AgentRefused, request_document, socket_endpoint
from simulations.life.cluster import Cluster, Skip
from simulations.life.network import PORT
from simulations.life.operations import NODES, load, operation, wait


@operation("maintenance", 2, node=NODES)
def drain(life: Cluster, node: str) -> None:
    """Drain a node."""
    life.sign(life.running(node), f"cluster drain {node} --wait 5s")
    life.expected.drained.add(node)
    life.expected.undrained_seconds = inf


@operation("maintenance", 2, node=NODES, via=NODES)
def undrain(life: Cluster, node: str, via: str) -> None:
    """Let a drained node, and its drained GPUs, run jobs again."""
    expected = life.expected
    if node not in expected.drained or node not in life.servers:
        raise Skip
    terminal = life.running(via)
    is_done = life.sign(terminal, f"cluster undrain {node}").exit_code == 0
    for gpu in life.servers[node].hardware.gpus:
        if is_done and gpu.uuid in expected.drained_gpus:
            expected.drained_gpus[gpu.uuid] = False  # the agent acts before the command returns
            is_done = life.sign(terminal, f"cluster undrain {node} --gpu {gpu.uuid}").exit_code == 0
            if is_done:
                del expected.drained_gpus[gpu.uuid]
    if is_done:
        expected.drained.discard(node)
        expected.undrained_seconds = inf if expected.drained else life.now


@operation("maintenance", 2, node=NODES, watts_per_gpu=(560, 580, 600))
def set_floor(life: Cluster, node: str, watts_per_gpu: int) -> None:
    """Change the floor of a node's slot."""
    server = life.running(node)
    config = life.config(server.rack)
    if not config or config.is_removed or not life.has_slot(server):
        raise Skip
    slot = next(slot for slot in config.slots if slot.node_id == server.node_id)
    floor = f"--floor {watts_per_gpu * len(server.hardware.gpus)}W"
    life.sign(server, f"power slot set {server.rack} {slot.name} {floor} --yes --timeout 10s")


@operation("maintenance", 1, node=NODES)
def renew(life: Cluster, node: str) -> None:
    """Renew a node's certificate with a new invite."""
    server = life.running(node)
    seeds = " ".join(f"--seed {peer.host}:{PORT}" for peer in life.servers.values())
    token = life.run(server, f"cluster invite --rack {server.rack} {seeds}").stdout
    life.run(server, "cluster renew", stdin=token)


@operation("calibration", 1, node=NODES)
def calibrate(life: Cluster, node: str) -> None:
    """Drain a node, start a calibration or self-test and its load, and abandon both."""
    server = life.running(node)
    drain(life, node)
    load(life, node, 0.0)
    wait(life, 3)
    endpoint = socket_endpoint(server.folder / "agent.sock")
    order = {"hold_seconds": 2.0, "margin_ratio": 0.05, "self_test": node != "n1"}
    try:
        request_document(endpoint, "/v1/control/calibration/start", schema="esnode.", order=order)
    except AgentRefused as refusal:
        life.trace(str(refusal))
    load(life, node, 1.0)
