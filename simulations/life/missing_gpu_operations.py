"""A server boots without one of its GPUs. `operations` describes how to write an operation."""

from esnode.power.enforce.boot_records import read_gpu_count
from esnode.telemetry.missing_gpus import GRACE_SECONDS
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.operations import NODES, operation, wait
from simulations.life.server import Server

_CHECK = "missing-gpu"
_LISTING_SECONDS = 10
"""The agent has listed its GPUs, and stored or compared them, after this long."""


def _missing(server: Server) -> list[str]:
    """Return the UUIDs that the server's warnings name."""
    assert server.agent is not None
    conditions = server.agent._components.condition_monitor.conditions
    return [condition.subject for condition in conditions if condition.kind == "gpu_missing"]


@operation("missing-gpus", 1, node=NODES, reaction=("repair", "accept"))
def boot_without_gpu(life: Cluster, node: str, reaction: str) -> None:
    """Reboot a server without its last GPU, perhaps accept that, and then put the GPU back."""
    server = life.running(node)
    hardware = server.hardware
    assert server.agent is not None
    is_faulty = hardware.defects.active or any(gpu.faults or gpu.is_lost for gpu in hardware.gpus)
    # A drained GPU's absence is only a notice.
    is_drained = any(server.agent._components.gpu_drains.conditions())
    if len(hardware.gpus) < 2 or is_faulty or is_drained:
        raise Skip
    wait(life, _LISTING_SECONDS)
    operations.power_off(life, node)
    gpu = hardware.pull_last_gpu()
    try:
        life.start(server)
        _check_warning(life, server, gpu.uuid)
        if reaction == "accept":
            _accept(life, server)
    finally:
        operations.power_off(life, node)
        hardware.insert_gpu(gpu)
    life.start(server)
    wait(life, _LISTING_SECONDS)
    if _missing(server):
        life.fail(_CHECK, f"{node} still misses a GPU that is back")


def _check_warning(life: Cluster, server: Server, uuid: str) -> None:
    seconds = GRACE_SECONDS + _LISTING_SECONDS
    if not life.wait_for(lambda: _missing(server) == [uuid], seconds=seconds):
        life.fail(_CHECK, f"{server.name} does not report the GPU that it has lost at its boot")
        return
    agent = server.agent
    assert agent is not None
    assert agent.work.snapshot is not None
    count = len(server.hardware.gpus)
    state = agent._own_state(agent.work.snapshot)
    if state.gpu_count != count + 1:
        life.fail(_CHECK, f"{server.name} tells its peers of {state.gpu_count} GPUs")
    gate = agent.power.deps.gate
    if read_gpu_count(server.folder / "power") > count and gate.is_governed and gate.is_open:
        life.fail("gate", f"{server.name} starts work, although its GPU may return uncapped")


def _accept(life: Cluster, server: Server) -> None:
    outcome = life.run(server, "node accept-gpus --yes")
    operations.restart(life, server.name, "kill")
    wait(life, round(GRACE_SECONDS) + _LISTING_SECONDS)
    if outcome.exit_code != 0 or _missing(server):
        life.fail(_CHECK, f"{server.name} still misses an accepted GPU: {outcome.output}")
    if read_gpu_count(server.folder / "power") > len(server.hardware.gpus):
        life.fail(_CHECK, f"power control on {server.name} still expects the accepted GPU")
