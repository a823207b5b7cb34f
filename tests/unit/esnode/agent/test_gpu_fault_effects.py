"""Health, placement and scheduler drains agree about every GPU fault."""

from dataclasses import replace

import pytest

from cluster.status.conditions import KIND_TRAITS, Severity
from esnode.control.schedulers.decisions import drain_reason
from esnode.drivers.nvml.faults import explain_unavailable, name_code
from esnode.model.readings.events import GpuFault
from esnode.model.readings.gpu import EccCount
from esnode.model.readings.gpu_detail import GpuDetail, GpuFabric
from esnode.sdk.alerts import standalone_alerts
from tests.support.builders.samples import source
from tests.support.harness.agent.ticked_agent import GPU, IDLE_GPU, TickedAgent


def gpu(**fields):
    return {"gpu": replace(IDLE_GPU, **fields)}


def fabric(state, status="", **fields):
    return {"detail": GpuDetail(uuid=GPU, fabric=GpuFabric(state=state, status=status, **fields))}


def uncorrected(count):
    return tuple(
        EccCount(error="uncorrected", scope=scope, location="total", errors_total=count)
        for scope in ("volatile", "aggregate")
    )


MISMATCH = source("gpu", reason=str(explain_unavailable("nvmlInit_v2", 18, "")))
FAULTS = {
    "Xid 48": ("gpu_fault", {"faults": (GpuFault(gpu=GPU, line=f"GPU {GPU}: Xid 48"),)}),
    "asks for a reset": ("gpu_fault", gpu(recovery_action=1)),
    "asks for a reboot": ("gpu_fault", gpu(recovery_action=2)),
    "remapping failed": ("gpu_fault", gpu(is_remap_failed=True)),
    "uncorrected memory": ("gpu_fault", gpu(is_remap_pending=True, ecc=uncorrected(1))),
    "half upgraded": ("driver_mismatch", {"sources": (MISMATCH, source(f"gpu:{GPU}"))}),
    "Fabric Manager is not started": ("fabric_not_ready", fabric("not_started")),
    "Fabric Manager is in progress": ("fabric_not_ready", fabric("in_progress")),
    "Fabric Manager failed": ("fabric_not_ready", fabric("completed", name_code(10))),
    "power brake": ("power_brake", gpu(throttle_reasons=("hw_power_brake_slowdown",))),
}
"""The GPU faults to test, by a phrase that their message contains.

Each has the kind of health condition that it raises, and the reading that causes it.
"""
HEALTHY = {"alerts": set(), "state": "idle", "healthy": 1, "drain": None, "migrates": False}


def make_agent(folder, mode="enforce"):
    modes = dict.fromkeys(("control_migration", "control_thermal", "control_scheduler"), mode)
    return TickedAgent(folder, scheduler="slurm", **modes)


def effects(agent, present_drain=""):
    node = agent.node
    state = node._own_state(agent.snapshot)
    node.scheduler.health.observe(agent.snapshot, present_drain)
    drain = drain_reason(node.scheduler.health.conditions, present_drain)
    alerts = {entry.kind for entry in state.conditions if entry.severity is not Severity.INFO}
    return {
        "alerts": alerts - {"gpu_ecc"},
        "state": node.migration.gpus._own_rows()[0]["state"],
        "healthy": state.gpu_healthy_count,
        "drain": drain and drain.cause,
        "migrates": GPU in node._components.condition_monitor.poll().failing,
    }


def test_every_kind_that_excludes_gpus_has_a_case():
    excluding = {kind for kind, traits in KIND_TRAITS.items() if traits.excludes_gpus}

    assert {kind for kind, _ in FAULTS.values()} == excluding


@pytest.mark.parametrize("mode", ["off", "observe", "enforce"])
@pytest.mark.parametrize("cause", FAULTS)
def test_fault_shows_in_health_placement_and_drains_until_repaired(tmp_path, cause, mode):
    kind, reading = FAULTS[cause]
    drain = kind.replace("_", "-")
    agent = make_agent(tmp_path, mode)
    agent.tick(**gpu(ecc=uncorrected(0)))

    agent.tick(**reading)
    agent.tick(**reading, seconds=100)

    is_only_slow = kind == "power_brake"
    assert effects(agent) == {
        "alerts": {kind},
        "state": "idle" if is_only_slow else "faulty",
        "healthy": int(is_only_slow),
        "drain": drain,
        "migrates": kind == "gpu_fault",
    }
    assert cause in agent.pending_reason()
    assert cause in agent.node.executor.status_sections["unusable_gpus"]()[GPU]

    agent.tick()
    agent.tick()

    assert effects(agent, drain) == HEALTHY
    assert not agent.pending_reason()


def test_silent_gpu_is_down_and_gets_no_job(tmp_path):
    agent = make_agent(tmp_path)

    agent.tick(sources=(source(f"gpu:{GPU}", "failed", "GPU_IS_LOST"),))

    assert effects(agent) == HEALTHY | {"alerts": {"failed_source"}, "state": "down", "healthy": 0}
    assert "1 is not responding" in agent.pending_reason()
    assert GPU in agent.node.executor.status_sections["unusable_gpus"]()


def test_pending_remap_after_uncorrected_errors_stays_a_fault(tmp_path):
    agent = make_agent(tmp_path)

    agent.tick(**gpu(is_remap_pending=True, ecc=uncorrected(1)))

    assert "reset required" in agent.pending_reason()


def test_registering_fabric_delays_jobs_without_an_alert(tmp_path):
    agent = make_agent(tmp_path)

    agent.tick(**fabric("not_started"))
    agent.tick(**fabric("in_progress"), seconds=80)

    assert effects(agent) == HEALTHY
    assert "Fabric Manager" in agent.pending_reason()


def test_fabric_fault_outlasts_missing_readings(tmp_path):
    agent = make_agent(tmp_path)

    agent.tick(**fabric("in_progress"))
    agent.tick(gpu_details={}, seconds=100)

    assert effects(agent)["alerts"] == {"fabric_not_ready"}


@pytest.mark.parametrize("reading", [{"gpu_details": {}}, fabric("in_progress")])
def test_restarted_agent_keeps_its_fabric_drain(tmp_path, reading):
    agent = make_agent(tmp_path)

    agent.tick(**reading)

    assert effects(agent, "fabric-not-ready")["drain"] == "fabric-not-ready"


@pytest.mark.parametrize(
    "reading",
    [
        {},
        fabric("completed", "success", problems=("degraded_bandwidth",)),
        fabric("completed", name_code(3)),
        fabric("not_started") | gpu(is_mig_enabled=True),
    ],
    ids=["no fabric", "registered", "not supported", "MIG"],
)
def test_gpu_that_needs_no_registration_is_healthy(tmp_path, reading):
    agent = make_agent(tmp_path)

    agent.tick(**reading)
    agent.tick(**reading, seconds=100)

    assert effects(agent) == HEALTHY


@pytest.mark.parametrize("is_lost", [True, False])
def test_alert_of_a_lost_gpu_stands_for_its_collectors_and_its_exclusion(tmp_path, is_lost):
    agent = make_agent(tmp_path)
    sources = tuple(source(f"{name}:{GPU}", "failed", "error") for name in ("gpu", "gpu_detail"))

    agent.tick(sources=sources, faults=(GpuFault(gpu=GPU, line="Xid", is_lost=is_lost),))

    conditions = agent.node._components.condition_monitor.conditions
    alerts = standalone_alerts("n1", (condition.describe() for condition in conditions), 0.0)
    others = [] if is_lost else ["failed-source"] * 2
    assert [alert["code"] for alert in alerts] == ["gpu-fault", *others]
    assert GPU in agent.node.executor.status_sections["unusable_gpus"]()


READ = (source("gpu"), source(f"gpu:{GPU}"), source("gpu_detail"), source(f"gpu_detail:{GPU}"))


@pytest.mark.parametrize(
    "sources",
    [
        READ[:-1],
        (*READ[:-1], source(f"gpu_detail:{GPU}", "pending")),
        (*READ, source("kernel_log", "pending")),
        (*READ, source("gpu_events", "pending")),
    ],
)
def test_gpu_gets_no_job_before_each_check_has_answered(tmp_path, sources):
    agent = make_agent(tmp_path)

    agent.tick(sources=sources)
    assert "waiting for the first" in agent.pending_reason()
    assert effects(agent) == HEALTHY

    agent.tick(sources=READ)
    assert not agent.pending_reason()


def test_first_check_that_hangs_times_out_with_a_warning(tmp_path):
    agent = make_agent(tmp_path)
    agent.tick()
    since = agent.snapshot.taken_at_seconds
    hung = replace(
        READ[-1], state="stalled", stalled_since_seconds=since, last_success_at_seconds=None
    )

    agent.tick(sources=(*READ[:-1], hung), seconds=5)
    assert "waiting for the first" in agent.pending_reason()

    agent.tick(sources=(*READ[:-1], hung), seconds=30)
    assert not agent.pending_reason()
    assert effects(agent)["alerts"] == {"stalled_source"}
