"""Jobs wait for Fabric Manager's unit where NVML cannot tell whether the fabric is ready."""

from dataclasses import replace

import pytest

from esnode.telemetry.collectors.systemd import parse_units
from tests.support.builders.samples import gpus_at, sample, source
from tests.support.harness.ticked_agent import IDLE_GPU
from tests.unit.esnode.daemon.test_gpu_fault_effects import (
    HEALTHY,
    READ,
    effects,
    fabric,
    gpu,
    make_agent,
)

RUNNING = "loaded active running"
STARTING = "loaded activating start start"
FAILED = "loaded failed failed"


def tick(agent, columns, *, has_nvswitches=True, **parts):
    """Observe a host whose `systemctl list-units` has these columns for Fabric Manager."""
    line = f"nvidia-fabricmanager.service {columns} NVIDIA fabric manager service"
    inventory = gpus_at(agent.now, {0: IDLE_GPU}).gpu
    agent.tick(
        inventory=replace(inventory.value, has_nvswitches=has_nvswitches),
        units=sample(parse_units(line), agent.now) if columns else None,
        **parts,
    )


@pytest.mark.parametrize(
    "columns", [STARTING, "loaded inactive dead start", "loaded deactivating stop restart"]
)
def test_jobs_wait_without_an_alert_until_the_unit_is_active(tmp_path, columns):
    agent = make_agent(tmp_path)

    tick(agent, columns)
    assert "Fabric Manager is starting" in agent.pending_reason()
    assert effects(agent) == HEALTHY

    tick(agent, RUNNING)
    assert not agent.pending_reason()


@pytest.mark.parametrize("columns", [FAILED, "loaded activating auto-restart"])
@pytest.mark.parametrize("registration", [{}, fabric("completed", "success")], ids=["A100", "H100"])
def test_failed_unit_is_a_condition_until_it_runs(tmp_path, columns, registration):
    agent = make_agent(tmp_path)

    tick(agent, columns, **registration)
    assert "Fabric Manager has failed" in agent.pending_reason()
    assert effects(agent) == {
        "alerts": {"fabric_not_ready"},
        "state": "faulty",
        "healthy": 0,
        "drain": "fabric-not-ready",
        "migrates": False,
    }

    tick(agent, RUNNING, **registration)
    assert effects(agent, "fabric-not-ready") == HEALTHY


UNAFFECTED = {
    "the unit fails for want of switches, as on a GB200 tray": (FAILED, {"has_nvswitches": False}),
    "the unit is not installed": ("not-found inactive dead", {}),
    "Fabric Manager runs in a container": ("loaded inactive dead", {}),
    "there is no systemd": (None, {"sources": (*READ, source("units", "unavailable"))}),
    "an H100 has registered since the listing": (STARTING, fabric("completed", "success")),
    "MIG": (FAILED, gpu(is_mig_enabled=True)),
    "no switches, and no listing yet": (
        None,
        {"has_nvswitches": False, "sources": (*READ, source("units", "pending"))},
    ),
}


@pytest.mark.parametrize("case", UNAFFECTED)
def test_other_hosts_are_not_affected(tmp_path, case):
    columns, parts = UNAFFECTED[case]
    agent = make_agent(tmp_path)

    tick(agent, columns, **parts)

    assert "Fabric Manager" not in agent.pending_reason()
    assert not effects(agent)["alerts"]


def test_jobs_and_a_drain_wait_for_the_first_listing_and_one_retry(tmp_path):
    agent = make_agent(tmp_path)
    timed_out = replace(source("units", "failed"), last_success_at_seconds=None, errors_total=1)

    for status in (source("units", "pending"), timed_out):
        tick(agent, None, sources=(*READ, status))
        assert "waiting for the first Fabric Manager reading" in agent.pending_reason()
        assert effects(agent, "fabric-not-ready")["drain"] == "fabric-not-ready"

    tick(agent, None, sources=(*READ, replace(timed_out, errors_total=2)))
    assert not agent.pending_reason()
    assert effects(agent)["alerts"] == {"failed_source"}
