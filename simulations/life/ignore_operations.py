"""An operator overrules a diagnosis. `operations` describes how to write an operation."""

from functools import cache
from types import SimpleNamespace

from esnode.config import load
from esnode.drivers.simulated.machine import CLEAR, FaultInjected
from simulations.life.cluster import Cluster, Skip
from simulations.life.operations import NODES, operation, wait
from simulations.life.sandbox import patch
from simulations.life.server import Agent

_KINDS = {"needs-reset": "gpu_fault", "power-brake": "power_brake"}
"""The kind of condition that each simulated fault raises."""
_NOTICE_SECONDS = 45
"""The slowest reading of a GPU, and the time that a power brake must last."""


@operation("ignored-conditions", 1, node=NODES, fault=tuple(_KINDS))
def ignore_fault(life: Cluster, node: str, fault: str) -> None:
    """Ignore a GPU's fault and raise it, then repair the GPU and remove the entry."""
    server = life.running(node)
    agent, hardware = server.agent, server.hardware
    assert agent is not None
    if hardware.defects.active or any(gpu.faults or gpu.is_lost for gpu in hardware.gpus):
        raise Skip  # the repair would end another fault too
    gpu = hardware.gpus[0].uuid
    entry = f"{_KINDS[fault]}:{gpu}"
    monitor = agent._components.condition_monitor

    def is_listed() -> bool:
        return any(condition.subject == entry for condition in monitor.conditions)

    reload_entries(agent, entry)
    wait(life, 2)
    life.disturb(seconds=_NOTICE_SECONDS)
    hardware.apply(FaultInjected(gpu=gpu, kind=fault))
    if not life.wait_for(is_listed, seconds=_NOTICE_SECONDS):
        life.fail("ignored-conditions", f"{node} shows no notice for {entry}")
    kinds = {condition.kind for condition in monitor.conditions}
    if _KINDS[fault] in kinds or gpu in monitor.unusable_gpus() or gpu in monitor.poll().failing:
        life.fail("ignored-conditions", f"{node} still acts on {entry}")
    hardware.apply(FaultInjected(gpu=gpu, kind=CLEAR))
    life.wait_for(lambda: not is_listed(), seconds=_NOTICE_SECONDS)
    reload_entries(agent, "")


@cache
def _keep_log_silent() -> None:
    """A reload configures the log, which all simulated agents share."""
    patch("esnode.agent.node:log_setup", SimpleNamespace(configure=lambda *_, **__: None))


def reload_entries(agent: Agent, entries: str) -> None:
    """Change the setting as an edit of the file and SIGHUP do."""
    _keep_log_silent()
    flags = agent.server.settings() | {"ignore_conditions": entries}
    loaded = load(flags=flags, environment={}, file=None)

    async def reload() -> None:
        agent._load_config = lambda: loaded
        agent._reload()

    agent.tasks.start_soon(reload)
