"""A condition in `ignore_conditions` is shown as a notice, and has no other effect."""

import tomllib
from dataclasses import replace

import pytest

from cluster.status.conditions import Severity
from esnode.agent.api.status import is_healthy
from esnode.jobs.cluster.queries.gpu_listing import unidentified_count
from esnode.model.readings.events import GpuFault
from esnode.model.readings.gpu import GpuInventory
from esnode.model.readings.host import Absence
from tests.support.builders.samples import bare_gpu, gpus_at, source
from tests.support.builders.snapshots import gpu_uuid
from tests.support.harness.agent.ticked_agent import GPU, IDLE_GPU
from tests.unit.esnode.agent.test_gpu_fault_effects import (
    FAULTS,
    HEALTHY,
    MISMATCH,
    effects,
    gpu,
    make_agent,
)

LIMITS = {"power_limit_min_watts": 200.0, "power_limit_max_watts": 700.0}
HOT = gpu(temperature_celsius=89.0, temperature_margin_celsius=1.0, **LIMITS)
SLOWED = gpu(throttle_reasons=("hw_slowdown", "hw_thermal_slowdown"), **LIMITS)
ALARMS = FAULTS | {
    "hot": ("overheating", HOT),
    "slowed": ("thermal_slowdown", SLOWED),
    "hot and slowed": (
        "thermal_slowdown",
        {"gpu": replace(HOT["gpu"], throttle_reasons=("sw_thermal_slowdown",))},
    ),
}


def ignore(agent, *entries):
    pipeline = agent.node._pipeline
    pipeline.settings = replace(pipeline.settings, ignore_conditions=entries)


def observe(agent, reading):
    """Show a reading for long enough that every fault is confirmed."""
    for _ in range(12):
        agent.tick(**reading, seconds=10)


def conditions(agent):
    return agent.node._components.condition_monitor.conditions


def warnings(agent):
    return [condition for condition in conditions(agent) if condition.severity != Severity.INFO]


def notices(agent):
    return {one.subject for one in conditions(agent) if one.kind == "condition_ignored"}


def follow_advice(agent, kind):
    line = next(one.ignore_line for one in warnings(agent) if one.kind == kind)
    ignore(agent, *tomllib.loads(line)["ignore_conditions"])


@pytest.mark.parametrize("way", ["printed line", "index"])
@pytest.mark.parametrize("cause", ALARMS)
def test_ignored_alarm_has_no_effect_until_its_entry_is_removed(tmp_path, cause, way):
    kind, reading = ALARMS[cause]
    agent = make_agent(tmp_path)
    agent.node.thermal_monitor._why_cannot_act = lambda _: ""  # no task starts the controllers
    observe(agent, reading)
    before = effects(agent)
    assert before["drain"]
    assert agent.pending_reason()

    if way == "index":
        ignore(agent, *(f"{one}:0" for one in {kind, "gpu_ecc", "overheating"}))
    else:
        follow_advice(agent, kind)
    observe(agent, reading)

    state = agent.node._own_state(agent.snapshot)
    assert effects(agent, before["drain"]) == HEALTHY
    assert not agent.pending_reason()
    assert (warnings(agent), state.flags, state.degradation_score) == ([], (), 0)
    assert any(entry.startswith(kind) for entry in notices(agent))

    ignore(agent)
    observe(agent, reading)
    assert effects(agent) == before
    assert not notices(agent)


@pytest.mark.parametrize("cause", ALARMS)
def test_entry_for_another_gpu_or_another_kind_changes_nothing(tmp_path, cause):
    kind, reading = ALARMS[cause]
    plain, agent = make_agent(tmp_path / "plain"), make_agent(tmp_path / "other")
    others = {one for one, _ in FAULTS.values()} - {kind}
    ignore(agent, f"{kind}:1", f"{kind}:{gpu_uuid(1)}", *others)

    observe(plain, reading)
    observe(agent, reading)

    assert effects(agent) == effects(plain)
    assert agent.pending_reason() == plain.pending_reason()


def test_brake_of_a_second_gpu_still_drains_the_node(tmp_path):
    agent = make_agent(tmp_path)
    braked = replace(IDLE_GPU, throttle_reasons=("hw_power_brake_slowdown",))
    ignore(agent, "power_brake:0")

    for _ in range(3):
        both = gpus_at(agent.now, {0: braked, 1: replace(braked, identity=bare_gpu(1).identity)})
        agent.tick(inventory=both.gpu.value, gpus=both.gpus, sources=both.sources, seconds=10)

    (warning,) = warnings(agent)
    assert warning.message == "The power brake slows GPU 1"
    entries = ["power_brake:0", f"power_brake:{gpu_uuid(1)}"]
    assert tomllib.loads(warning.ignore_line) == {"ignore_conditions": entries}
    assert set(agent.node._components.condition_monitor.unusable_gpus()) == {gpu_uuid(1)}
    assert effects(agent)["drain"] == "power-brake"


@pytest.mark.parametrize(
    ("entry", "kind"), [("overheating", "thermal_slowdown"), ("thermal_slowdown", "overheating")]
)
def test_other_kind_of_heat_still_counts(tmp_path, entry, kind):
    agent = make_agent(tmp_path)
    ignore(agent, entry)

    observe(agent, ALARMS["hot and slowed"][1])

    assert kind in effects(agent)["alerts"]
    assert effects(agent)["drain"] == "overheating"


@pytest.mark.parametrize("cause", ["hot", "slowed"])
def test_gpu_whose_heat_is_ignored_is_cooled_all_the_same(tmp_path, cause):
    kind, reading = ALARMS[cause]
    reading = {"gpu": replace(reading["gpu"], power_average_watts=650.0)}
    plain, agent = make_agent(tmp_path / "plain"), make_agent(tmp_path / "other")
    ignore(agent, kind)

    observe(plain, reading)
    observe(agent, reading)

    (expected,), (decision,) = (one.node.thermal_monitor.decisions for one in (plain, agent))
    assert decision.is_ignored
    assert decision.ceiling_watts == expected.ceiling_watts < 650
    assert decision.must_evict == expected.must_evict


def test_lost_gpu_that_awaits_its_spare_leaves_the_node_healthy_but_gets_no_job(tmp_path):
    agent = make_agent(tmp_path)
    lost = {
        "sources": tuple(source(f"{name}:{GPU}", "failed") for name in ("gpu", "gpu_detail")),
        "faults": (GpuFault(gpu=GPU, line="Xid 79: reboot", symptom="Xid 79", is_lost=True),),
        "inventory": GpuInventory(driver="nvml", lost=(Absence(what="gpu:0", reason="lost"),)),
    }
    agent.tick()
    observe(agent, lost)
    assert not is_healthy(agent.snapshot)

    events = []
    agent.node._components.condition_monitor.emit_hardware = lambda _, line: events.append(line)
    follow_advice(agent, "gpu_fault")
    observe(agent, lost)

    assert events == ["Now ignored: GPU 0: Xid 79"]
    assert is_healthy(agent.snapshot)
    assert warnings(agent) == []
    assert effects(agent, "gpu-fault")["drain"] is None
    assert "1 is not responding" in agent.pending_reason()


@pytest.mark.parametrize(("entry", "count"), [("failed_source:1", 0), ("failed_source:2", 1)])
def test_gpu_lost_before_the_start_fails_the_listing_unless_it_is_ignored(tmp_path, entry, count):
    agent = make_agent(tmp_path)
    ignore(agent, entry)

    agent.tick(inventory=GpuInventory(driver="nvml", lost=(Absence(what="gpu:1", reason="lost"),)))

    assert unidentified_count(agent.snapshot) == count


def test_ignored_collector_does_not_hide_another_one(tmp_path):
    agent = make_agent(tmp_path)
    ignore(agent, "failed_source:ipmi")
    sources = (source("gpu"), source(f"gpu:{GPU}"), source("ipmi", "failed"))

    agent.tick(sources=sources)
    assert is_healthy(agent.snapshot)
    assert notices(agent) == {"failed_source:ipmi"}

    agent.tick(sources=(*sources, source("disk", "failed")))
    assert not is_healthy(agent.snapshot)
    assert [(one.kind, one.subject) for one in warnings(agent)] == [("failed_source", "disk")]


def test_drain_ends_although_the_ignored_driver_lists_no_gpu(tmp_path):
    agent = make_agent(tmp_path)
    ignore(agent, "driver_mismatch")

    agent.tick(sources=(MISMATCH,), gpus={}, gpu_details={}, inventory=GpuInventory(driver="nvml"))
    agent.node.scheduler.health.observe(agent.snapshot, "driver-mismatch")

    assert agent.node.scheduler.health.conditions.drains == {}
    assert notices(agent) == {"driver_mismatch"}
