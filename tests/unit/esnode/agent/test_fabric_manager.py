"""GPU jobs need NVIDIA's Fabric Manager to be running.

If NVML cannot tell whether it is ready, jobs wait until its systemd unit is active.
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from esnode.model.readings.gpu_detail import GpuDetail, GpuLink
from esnode.telemetry.collectors.systemd import UnitsCollector, parse_units
from esnode.telemetry.scheduler import CollectionPlan, CollectorScheduler, ScheduledCollector
from esnode.telemetry.worker import InlineWorkerPool
from tests.support.builders.samples import bare_gpu, gpus_at, sample, source
from tests.support.builders.snapshots import gpu_uuid
from tests.support.harness.agent.ticked_agent import GPU, IDLE_GPU
from tests.unit.esnode.agent.test_gpu_fault_effects import (
    HEALTHY,
    READ,
    effects,
    fabric,
    gpu,
    make_agent,
)

RUNNING = "loaded active running"
STARTING = "loaded activating start start"
QUEUED = "loaded inactive dead start"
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
@pytest.mark.parametrize("registration", [{}, fabric("not_started")], ids=["A100", "H100"])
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

    tick(agent, RUNNING, **(registration and fabric("completed", "success")))
    assert effects(agent, "fabric-not-ready") == HEALTHY


def test_failed_unit_is_only_a_warning_while_the_gpus_are_registered(tmp_path):
    agent = make_agent(tmp_path)

    def observe(columns):
        tick(agent, columns, seconds=10, **fabric("completed", "success"))
        agent.node._controllers["hardware"].observe(agent.snapshot)

    for _ in range(8):
        observe(FAILED)
        assert not agent.pending_reason()
    assert effects(agent) == HEALTHY | {"alerts": {"hardware_degraded"}}

    observe(RUNNING)
    observe(RUNNING)
    assert effects(agent) == HEALTHY


def test_failed_unit_drains_nothing_before_the_registration_is_read(tmp_path):
    agent = make_agent(tmp_path)

    gpus = (source("gpu"), source(f"gpu:{GPU}"))
    tick(agent, FAILED, sources=(*gpus, source(f"gpu_detail:{GPU}", "pending")))

    assert "waiting for the first" in agent.pending_reason()
    assert effects(agent) == HEALTHY


def systemctl(columns):
    """Return a stand-in for systemctl that lists the unit with the columns of a function."""

    def run(*_):
        line = f"nvidia-fabricmanager.service {columns()} NVIDIA fabric manager service"
        return SimpleNamespace(is_overdue=False, exit_status=0, output=line, errors="")

    return run


@pytest.mark.parametrize(("program", "state"), [("nv-fabricmanage", None), ("bash", "failed")])
def test_fabric_manager_in_a_container_stands_in_for_the_failed_unit(tmp_path, program, state):
    (tmp_path / "driver/nvidia-nvswitch/devices/0000:c4:00.0").mkdir(parents=True)
    (tmp_path / "41").mkdir()  # has just exited
    (tmp_path / "42").mkdir()
    (tmp_path / "42/comm").write_text(f"{program}\n")

    reading = UnitsCollector(run=systemctl(lambda: FAILED), procfs=str(tmp_path)).read()

    assert reading.fabric_manager == state
    assert reading.failed == ("nvidia-fabricmanager.service",)


async def test_end_of_the_start_is_seen_within_seconds(autojump_clock):
    listed_at = []

    def columns():
        listed_at.append(trio.current_time())
        return STARTING if trio.current_time() < 12 else RUNNING

    collector = UnitsCollector(run=systemctl(columns))
    units = ScheduledCollector(collector=collector, interval_seconds=60, deadline_seconds=5)
    scheduler = CollectorScheduler(clock=trio.current_time, crew=InlineWorkerPool())

    with trio.move_on_after(130):
        await scheduler.run(CollectionPlan(collectors=(units,)))

    assert listed_at == pytest.approx([0, 5, 10, 15, 60, 120])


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


@pytest.mark.parametrize("has_nvswitches", [True, False], ids=["H100", "B200"])
def test_slow_boot_holds_jobs_without_an_alert(tmp_path, has_nvswitches):
    agent = make_agent(tmp_path)
    # The network takes 120 s and the unit 720 s. The GPUs' next reading comes later still.
    boot = [QUEUED] * 12 + [None] * 2 + [STARTING] * 70 + [RUNNING] * 2

    for columns in boot:
        tick(agent, columns, seconds=10, has_nvswitches=has_nvswitches, **fabric("in_progress"))
        assert effects(agent) == HEALTHY
        assert "Fabric Manager" in agent.pending_reason()

    tick(agent, RUNNING, has_nvswitches=has_nvswitches, **fabric("completed", "success"))
    assert not agent.pending_reason()


@pytest.mark.parametrize("registration", [{}, fabric("in_progress")], ids=["A100", "H100"])
def test_unit_that_never_finishes_starting_is_critical_in_the_end(tmp_path, registration):
    agent = make_agent(tmp_path)

    tick(agent, QUEUED, **registration)
    tick(agent, QUEUED, seconds=1190, **registration)
    assert effects(agent) == HEALTHY

    tick(agent, QUEUED, seconds=10, **registration)
    assert effects(agent)["alerts"] == {"fabric_not_ready"}
    assert effects(agent)["drain"] == "fabric-not-ready"


@pytest.mark.parametrize(
    "states", [(STARTING, RUNNING, RUNNING), (STARTING, FAILED, STARTING)], ids=["runs", "crashes"]
)
def test_unregistered_gpu_gains_no_time_once_the_start_has_ended(tmp_path, states):
    agent = make_agent(tmp_path)

    for columns in states:
        tick(agent, columns, seconds=90, has_nvswitches=False, **fabric("in_progress"))

    assert effects(agent)["alerts"] == {"fabric_not_ready"}


@pytest.mark.parametrize(
    ("name", "link_count", "is_blocked"),
    [
        ("NVIDIA L40S", 0, False),
        ("NVIDIA A40", 4, False),
        ("NVIDIA A100 80GB PCIe", 12, False),
        ("NVIDIA A100-SXM4-80GB", 0, True),
    ],
)
def test_failed_unit_does_not_block_a_card_beside_the_board(tmp_path, name, link_count, is_blocked):
    agent = make_agent(tmp_path)
    models = {0: ("NVIDIA A100-SXM4-80GB", 12), 1: (name, link_count)}
    readings, details = {}, {}
    for index, (model, count) in models.items():
        readings[index] = replace(IDLE_GPU, identity=replace(bare_gpu(index).identity, name=model))
        links = tuple(GpuLink(link=link, state="inactive") for link in range(count))
        details[gpu_uuid(index)] = sample(GpuDetail(uuid=gpu_uuid(index), links=links), agent.now)
    both = gpus_at(agent.now, readings)

    agent.tick(
        inventory=replace(both.gpu.value, has_nvswitches=True),
        units=sample(parse_units(f"nvidia-fabricmanager.service {FAILED} manager"), agent.now),
        gpus=both.gpus,
        gpu_details=details,
        sources=both.sources,
    )

    closed = agent.node._components.condition_monitor.unusable_gpus()
    assert set(closed) == ({GPU, gpu_uuid(1)} if is_blocked else {GPU})
