"""An operator drains one GPU, or renames a node. `operations` describes how to write one."""

import re
from contextlib import suppress
from math import inf

from cluster.base.files import node_folder
from esnode.model.job_states import OPEN_PHASES
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.maintenance_operations import drain, undrain
from simulations.life.network import PORT
from simulations.life.operations import NODES, operation, wait
from simulations.life.server import Server

_FAULTS = ("none", "restart", "reboot", "partition", "upgrade")
_HANDOVER = re.compile(r"`esnode (cluster recover \S+ --powered-off --replace-with \S+)`")
_JOIN = re.compile(r"`esnode (power join [^`]+)`")
_SETTLE_SECONDS = 30


@operation("gpu-drains", 2, node=NODES, gpu=(0, 1), fault=_FAULTS)
def drain_gpu(life: Cluster, node: str, gpu: int, fault: str) -> None:
    """Drain one GPU, and then disturb its node. `undrain` ends the drain."""
    server = life.running(node)
    index = gpu % len(server.hardware.gpus)
    uuid = server.hardware.gpus[index].uuid
    records_count = len(life.records)
    outcome = life.sign(server, f"cluster drain {node} --gpu {index} --wait 5s")
    if len(life.records) == records_count:
        return  # the agent has not listed the GPU yet
    # Other operations then know that the node does not offer all its GPUs.
    life.expected.drained.add(node)
    life.expected.undrained_seconds = inf
    life.expected.drained_gpus[uuid] = True
    if outcome.exit_code == 0 and any(uuid in one.gpus for one in server.hardware.running):
        life.fail("drained-gpu", f"GPU {index} of {node} is called drained, but runs a job")
    _disturb(life, node, fault)


def _disturb(life: Cluster, node: str, fault: str) -> None:
    with suppress(Skip):
        if fault == "restart":
            operations.restart(life, node, "kill")
        elif fault == "reboot":
            operations.power_off(life, node)
            operations.up(life, node)
        elif fault == "partition":
            operations.isolate(life, node)
            wait(life, 10)
            operations.heal(life)
        elif fault == "upgrade":  # each node goes to an older version in turn, and then back
            for name in (*life.servers, *life.servers):
                if life.servers[name].agent is not None:
                    operations.switch_version(life, name)
                    wait(life, 1)


# It shares their feature, because a new identity is what could lose a drain.
@operation("gpu-drains", 1, node=NODES, fault=_FAULTS)
def rename(life: Cluster, node: str, fault: str) -> None:
    """Rename a node by following the messages, and then give it its name back in the same way."""
    server = life.running(node)
    peers = [other for other in life.rack(server.rack) if other is not server]
    if not peers or not _is_renamable(life, server):
        raise Skip
    config = life.config(server.rack)
    had_slot = life.has_slot(server) and life.expected.budget(server.rack).watts < inf
    slots_count = len(config.slots) if config else 0
    drained = [gpu.uuid for gpu in server.hardware.gpus if life.expected.drained_gpus.get(gpu.uuid)]
    was_drained = node in life.expected.drained
    drain(life, node)
    # A drain belongs to the old identity until the recovery has passed it on.
    life.expected.drained_gpus |= dict.fromkeys(drained, False)
    for name in (f"{node}-new", node):
        _take_name(life, server, peers[0], name, fault)
        config = life.config(server.rack)
        if had_slot and config and not (life.has_slot(server) and len(config.slots) == slots_count):
            life.fail("one-slot", f"{name} has not taken the slot of its old name")
        if life.violations:
            return
    life.expected.drained_gpus |= dict.fromkeys(drained, True)
    if not was_drained:
        undrain(life, node, node)


def _is_renamable(life: Cluster, server: Server) -> bool:
    """Whether the manual's steps are all that is needed. A site file would need an edit too."""
    agent = server.agent
    if agent is None or agent.work.job_table.held(*OPEN_PHASES):
        return False
    if life.destroyed or life.network.isolated or life.expected.needs_reset or life.lost_ledgers:
        return False
    if life.domains or life.circuits or life.wiring_keys or life.has_cabling:
        return False
    return all(
        life.is_current(other) and not (other.old_version or other.is_observing)
        for other in life.servers.values()
    )


def _take_name(life: Cluster, server: Server, via: Server, name: str, fault: str) -> None:
    invite = f"cluster invite --rack {server.rack} --seed {via.host}:{PORT}"
    token = life.run(via, invite).stdout
    life.disturb()
    life.run(server, "cluster leave --yes")
    wait(life, 3)
    refusal = life.run(server, f"cluster join --name {name}", stdin=token).output
    node_folder(server.folder).rename(server.folder / f"identity-{server.node_id.short}")
    joined = life.run(server, f"cluster join --name {name}", stdin=token).output
    del server.node_id  # it is read again
    server.joined_seconds = life.now
    life.disturb()
    _disturb(life, server.name, fault)
    wait(life, 10)
    said = " ".join(f"{refusal} {joined}".split())
    command = _HANDOVER.search(said) or _JOIN.search(said)

    def is_done() -> bool:
        with suppress(Skip):
            return command is None or life.sign(via, f"{command[1]} --yes").exit_code == 0
        return False

    if not life.wait_for(is_done, seconds=_SETTLE_SECONDS):
        life.fail("one-slot", f"the suggested command does not give {name} a slot")
    life.wait_for(lambda: all(map(life.is_current, life.servers.values())), seconds=_SETTLE_SECONDS)
