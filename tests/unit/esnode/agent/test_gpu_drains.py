"""A drained GPU gets no job, and its faults are notices while nothing holds it."""

from dataclasses import replace

import pytest

from cluster.base.ids import NodeId
from cluster.migration.causes import Cause
from cluster.migration.commands import WorkloadCommands
from cluster.migration.policy import MigrationCandidate, cause_of
from cluster.status.condition_wire import decode_conditions, encode_conditions
from esnode.agent.api.status import is_healthy
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.peers import PeerNode
from esnode.model.readings.expected_gpus import ExpectedGpu, GpuExpectations
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.ignoring.kinds import REFUSALS
from esnode.views.text.free_gpus import drain_text
from tests.support.builders.samples import source
from tests.support.builders.snapshots import gpu_uuid
from tests.support.harness.agent.ticked_agent import GPU, IDLE_GPU, TickedAgent
from tests.unit.esnode.agent.test_gpu_fault_effects import READ, effects, gpu, make_agent
from tests.unit.esnode.agent.test_ignored_faults import (
    ALARMS,
    conditions,
    notices,
    observe,
    warnings,
)

NODE, OTHER_NODE = NodeId(bytes(16)), NodeId(b"\x01" * 16)
CONCERN_THE_NODE = ("hot", "slowed", "hot and slowed", "asks for a reboot", "half upgraded")
SILENT = {"sources": (source(f"gpu:{GPU}", "failed", "GPU_IS_LOST"),)}
FAULTS = ALARMS | {"silent": ("failed_source", SILENT)}


@pytest.fixture
def drains(monkeypatch):
    """The drain reasons that the operator log has for the node's GPUs, by UUID."""
    reasons = {}
    commands = WorkloadCommands(drained_gpus={NODE: reasons, OTHER_NODE: {GPU: "another node's"}})
    monkeypatch.setattr(ClusterPeers, "operator_commands", lambda _: commands)
    monkeypatch.setattr(ClusterPeers, "own", lambda _: PeerNode(node_id=NODE, name="n", rack="r"))
    return reasons


def started_agent(folder):
    agent = TickedAgent(folder)
    agent.node.work.started.set()  # no task reads the journal here
    return agent


def row(agent):
    return agent.node.migration.gpus._own_rows()[0]


def listed(agent):
    return [(condition.kind, condition.message) for condition in conditions(agent)]


def kinds(agent):
    return {warning.kind for warning in warnings(agent)}


def test_drained_gpu_gets_no_job_and_says_why_until_it_is_undrained(tmp_path, drains):
    agent = started_agent(tmp_path)
    agent.tick()
    assert not agent.pending_reason()

    drains[GPU] = "fan noise"
    assert "drained (fan noise)" in agent.pending_reason()  # even before the next reading
    agent.tick()

    assert listed(agent) == [("gpu_drained", "GPU 0 is drained: fan noise")]
    assert (row(agent)["availability"], row(agent)["power_watts"]) == ("closed", 100.0)
    assert drain_text(row(agent)) == "drained: fan noise"
    (gossiped,), _ = decode_conditions(encode_conditions(conditions(agent), 0, 400))
    assert gossiped.message == "GPU 0 is drained: fan noise"

    drains.clear()
    agent.tick()
    assert (agent.pending_reason(), listed(agent), drain_text(row(agent))) == ("", [], "")


def test_gpu_is_not_called_drained_before_its_holders_are_read(tmp_path, drains):
    agent = TickedAgent(tmp_path)
    drains[GPU] = "sick"
    unread = {"gpus": {}, "sources": (source(f"gpu:{GPU}", "pending"),)}

    observe(agent, {})
    assert listed(agent) == [("gpu_draining", "GPU 0 is being drained: sick")]  # by the journal

    agent.node.work.started.set()
    observe(agent, unread)
    assert [kind for kind, _ in listed(agent)] == ["gpu_draining"]


def test_missing_gpu_is_a_notice_while_it_is_drained(tmp_path, drains):
    agent = started_agent(tmp_path)
    present = ExpectedGpu(uuid=GPU, index=0, name="H100")
    gone = ExpectedGpu(uuid=gpu_uuid(7), index=7, name="H100", is_missing=True)
    reading = {"gpu_expectations": GpuExpectations(gpus=(present, gone), bus={}), "sources": READ}
    observe(agent, reading)
    assert kinds(agent) == {"gpu_missing"}

    drains[gone.uuid] = "sent for repair"
    observe(agent, reading)

    assert (kinds(agent), notices(agent)) == (set(), {f"gpu_missing:{gone.uuid}"})


def test_only_jobs_on_the_drained_gpu_must_leave(tmp_path, drains):
    agent = started_agent(tmp_path)
    drains[GPU] = "fan noise"
    agent.tick()
    node = agent.node._components.condition_monitor.poll()

    def cause(*gpus):
        return cause_of(node, MigrationCandidate(job="a", gpus=gpus))

    assert cause(gpu_uuid(1), GPU) == (Cause.DRAIN, "GPU 0 is being drained: fan noise")
    assert (cause(gpu_uuid(1)), cause()) == (None, None)


@pytest.mark.parametrize("cause", sorted(FAULTS.keys() - set(CONCERN_THE_NODE)))
def test_fault_is_a_notice_while_the_gpu_is_out_of_service(tmp_path, drains, cause):
    kind, reading = FAULTS[cause]
    agent = started_agent(tmp_path)
    observe(agent, reading)
    before = kinds(agent), row(agent)["state"], agent.node._own_state(agent.snapshot)
    assert kind in kinds(agent)

    drains[GPU] = "sick"
    observe(agent, reading)

    state = agent.node._own_state(agent.snapshot)
    assert (warnings(agent), state.flags, state.degradation_score) == ([], ("gpu_drained",), 0)
    assert f"{kind}:{GPU}" in notices(agent)
    assert is_healthy(agent.snapshot)
    # The diagnosis stands: the GPU does not count as healthy again.
    assert (row(agent)["state"], state.gpu_healthy_count) == (
        before[1],
        before[2].gpu_healthy_count,
    )
    assert row(agent).get("is_ignored", False) == (before[1] in ("faulty", "down"))

    drains.clear()
    assert agent.pending_reason() or kind == "power_brake"  # a brake must last again first
    observe(agent, reading)
    assert (kinds(agent), notices(agent)) == (before[0], set())


@pytest.mark.parametrize("cause", CONCERN_THE_NODE)
def test_heat_and_a_needed_reboot_stay_alerts(tmp_path, drains, cause):
    kind, reading = FAULTS[cause]
    agent = started_agent(tmp_path)
    observe(agent, reading)
    before = kinds(agent)

    drains[GPU] = "sick"
    observe(agent, reading)

    assert kind in before
    assert kinds(agent) == before


def test_fault_stays_an_alert_while_a_process_holds_the_gpu(tmp_path, drains):
    agent = started_agent(tmp_path)
    faulty = replace(IDLE_GPU, recovery_action=1)
    process = GpuProcess(pid=4711, kind="compute", name="python", memory_used_bytes=2**30)
    held = replace(faulty, processes=(process,))
    drains[GPU] = "sick"

    observe(agent, {"gpu": held})
    assert (kinds(agent), drain_text(row(agent))) == ({"gpu_fault"}, "draining: sick")

    observe(agent, {"gpu": faulty})
    assert (kinds(agent), drain_text(row(agent))) == (set(), "drained: sick")


def test_drain_of_a_replaced_card_closes_and_silences_no_other_gpu(tmp_path, drains):
    agent = started_agent(tmp_path)
    drains[gpu_uuid(7)] = "sick"

    observe(agent, {})
    assert not agent.pending_reason()
    assert listed(agent) == [("gpu_drained", f"{gpu_uuid(7)} is drained, and not present: sick")]

    observe(agent, gpu(recovery_action=1))
    assert kinds(agent) == {"gpu_fault"}


def test_under_slurm_the_drain_changes_no_alert_and_no_drain_of_the_node(tmp_path, drains):
    agent = make_agent(tmp_path)
    drains[GPU] = "sick"

    observe(agent, {})
    assert effects(agent)["drain"] is None
    assert ("gpu_draining", "GPU 0 is drained, but Slurm still uses it: sick") in listed(agent)

    observe(agent, gpu(recovery_action=1))
    assert (effects(agent)["alerts"], effects(agent)["drain"]) == ({"gpu_fault"}, "gpu-fault")


def test_no_condition_of_a_guarantee_becomes_a_notice(tmp_path, drains):
    agent = started_agent(tmp_path)
    drains[GPU] = "sick"
    agent.tick()

    assert {kind for kind, _ in agent.snapshot.ignored.drained_faults}.isdisjoint(REFUSALS)
