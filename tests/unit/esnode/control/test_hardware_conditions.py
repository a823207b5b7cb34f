"""Tests the warnings about present hardware faults, such as a failed power supply or drive.

Some of these faults also keep new jobs off the node.
"""

from collections import defaultdict
from inspect import signature
from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from cluster.migration.policy import NodeConditions
from cluster.status.conditions import Condition
from esnode.agent.api.routes.events import why_unusable
from esnode.agent.assembly.migration import excluded_gpus
from esnode.cli.status import problem_lines
from esnode.control.conditions import ConditionMonitor
from esnode.control.schedulers.decisions import drain_reason
from esnode.control.schedulers.health import NodeHealth
from esnode.control.status_conditions import telemetry_conditions
from esnode.drivers.ipmi_supplies import missing_supplies, parse_supply_states
from esnode.drivers.nvml import NvmlDriver
from esnode.drivers.nvml.faults import explain_unavailable
from esnode.federation.node_state import digest
from esnode.jobs.cluster.queries.gpu_listing import GpuLister
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import ListedJob
from esnode.jobs.inventory.current import Inventory
from esnode.jobs.inventory.external import ExternalWorkloads
from esnode.jobs.inventory.lost_gpus import lost_gpus
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.hardware import (
    HardwareReading,
    MemoryErrorsReading,
    NvmeHealth,
    NvmeReading,
)
from esnode.model.readings.power import IpmiReading, SupplyReading
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.readings.system import ArrayReading
from esnode.telemetry.degradation import Thresholds, diagnose
from esnode.telemetry.gpu_problems import with_pending_recovery
from tests.support.fakes.nvml import StandInNvml, install
from tests.support.fakes.nvml_gpu import make_gpus

EMPTY = Snapshot(taken_at_seconds=0.0, sequence=1)
FIRST = "PS1 Status | 50h | ok | 10.1 | Presence detected\n"


def with_gpu(*reasons, **fields):
    identity = GpuIdentity(uuid="GPU-1", index=0, name="H100", vendor="nvidia")
    reading = GpuReading(identity=identity, throttle_reasons=reasons, **fields)
    return replace(EMPTY, gpus=(GpuState(uuid="GPU-1", is_up=True, reading=reading),))


REFUSAL = str(explain_unavailable("nvmlInit_v2", 18, "; library 580.95, module 580.82"))
BRAKED = with_gpu("hw_power_brake_slowdown")
MISMATCHED = replace(with_gpu(), sources=(SourceStatus(collector="gpu", reason=REFUSAL),))


def conditions(**parts):
    return list(telemetry_conditions(replace(EMPTY, **parts)))


def supply_faults(text, seen):
    supplies = tuple(one for one in parse_supply_states(text) if isinstance(one, SupplyReading))
    ipmi = IpmiReading(supplies=supplies, missing_supplies=missing_supplies(text, seen))
    return [one.subject for one in conditions(ipmi=ipmi) if one.kind == "supply_fault"]


@pytest.mark.parametrize(
    "line",
    [
        "PS2 Status | 51h | ok | 10.2 | Presence detected, Failure detected",
        "PS2 Status | 51h | ok | 10.2 | Presence detected, Power Supply AC lost",
        "PS2 Status | 51h | cr | 10.2 | Presence detected",
        "PS2 Status | 51h | ok | 10.2 |",
        "PS2 Status | 51h | ns | 10.2 | No Reading",
        "PS2 Status | 51h | ok | 10.2 | Device Absent",
        "PSU2 AC Lost | 52h | ok | 10.2 | State Asserted",
        "PS Redundancy | 77h | ok | 7.1 | Redundancy Lost",
    ],
)
def test_supply_fault_names_its_sensor(line):
    assert supply_faults(FIRST + line, set()) == [line.partition(" |")[0]]


def test_empty_pair_of_bays_is_a_fault_only_if_it_was_filled():
    full = "".join(FIRST.replace("1", bay) for bay in "1234") + "PS1 Fail | 6h | ok | 10.1 |"
    half, seen = full.replace("Presence detected", "No Reading", 2), set()

    faults = [supply_faults(text, seen) for text in (half, full, half, full)]

    assert faults == [[], [], ["PS1 Status", "PS2 Status"], []]


@pytest.mark.parametrize(("action", "text"), [(0, ""), (1, "GPU reset"), (2, "reboot"), (5, "")])
def test_pending_recovery_action_is_a_fault_without_an_event(action, text):
    (gpu,) = gpus = make_gpus(1)
    gpu.field_values[230] = action
    with install(StandInNvml(gpus)):
        driver = NvmlDriver()
        state = GpuState(uuid="GPU-1", is_up=True, reading=driver.read(driver.discover().gpus[0]))

    faults = with_pending_recovery((), [state])

    assert [text in fault.line for fault in faults] == [True] * bool(text)
    assert with_pending_recovery(faults, [state]) == faults


def test_upgraded_library_is_reported_while_the_session_keeps_working(tmp_path, monkeypatch):
    link, library = tmp_path / "libnvidia-ml.so.1", StandInNvml(make_gpus(1))
    library.versions["nvmlSystemGetDriverVersion"] = "580.82.05"
    library.versions["nvmlSystemGetNVMLVersion"] = "13.580.82.05"
    monkeypatch.setattr("esnode.drivers.nvml.library.ctypes", SimpleNamespace(CDLL=object))
    monkeypatch.setattr("esnode.drivers.nvml.library._path_of", lambda _: str(link))
    driver, found = NvmlDriver(), []
    with install(library):
        for version in ("580.82.05", "580.95.05", "580.82.05"):
            link.unlink(missing_ok=True)
            link.symlink_to(f"libnvidia-ml.so.{version}")
            inventory = driver.discover()
            driver.set_power_limit(inventory.gpus[0], 300)
            found.append(
                [one.text.partition("(")[2] for one in conditions(gpu_inventory=inventory)]
            )

    assert found == [[], ["library 580.95.05, module 580.82.05)"], []]


def test_mismatch_is_found_after_a_restart():
    (condition,) = telemetry_conditions(MISMATCHED)

    assert (condition.kind, "580.95, module 580.82" in condition.text) == ("driver_mismatch", True)


def test_failing_drive_memory_and_array_are_named():
    drive = NvmeReading(device="nvme0", model="", serial="", firmware="", state="dead")
    hardware = HardwareReading(
        drives=(drive, replace(drive, device="nvme1", state="live")),
        memory_errors=tuple(
            MemoryErrorsReading(controller=str(n), uncorrected_errors_total=n) for n in (0, 1)
        ),
    )
    array = ArrayReading(
        array="md0", state="active", disks_active=1, disks_failed=1, disks_spare=0,
        disks_required=2, size_bytes=1, synced_bytes=1,
    )  # fmt: skip
    system = SimpleNamespace(arrays=(array, replace(array, array="md1", disks_active=2)))

    found = conditions(hardware=hardware, system=system)

    assert [one.subject for one in found] == ["nvme0", "mc1", "md0"]


@pytest.mark.parametrize(
    ("snapshot", "is_lasting", "drain", "cause", "is_excluded"),
    [
        (MISMATCHED, False, "", "driver-mismatch", True),
        (with_gpu(recovery_action=1), False, "", "gpu-fault", True),
        (BRAKED, True, "", "power-brake", True),
        (BRAKED, False, "", None, False),
        (BRAKED, False, "power-brake", "power-brake", False),
        (EMPTY, False, "driver-mismatch", "driver-mismatch", False),
        (with_gpu(), False, "driver-mismatch", None, False),
        (with_gpu(), False, "power-brake", None, False),
    ],
)
def test_fault_keeps_new_work_away(monkeypatch, snapshot, is_lasting, drain, cause, is_excluded):
    monkeypatch.setattr(ConditionMonitor, "poll", lambda _: NodeConditions())
    monkeypatch.setattr("esnode.control.schedulers.health.drain_reason_of", lambda _: "")
    monitor = ConditionMonitor(
        peers=SimpleNamespace(own=lambda: None),
        heat=SimpleNamespace(decisions=(), excluded_gpus=dict),
        power=SimpleNamespace(host=None),
        work=SimpleNamespace(snapshot=snapshot),
        clock=float,
        conditions=(Condition.of("power_brake"),) * is_lasting,
    )
    executor = SimpleNamespace(now=0.0)
    config = SimpleNamespace(scheduler_shortage_duration=60, scheduler_interval=5)
    health = NodeHealth(SimpleNamespace(config=config, monitor=monitor, executor=executor))

    health.observe(snapshot, drain)

    reason = drain_reason(health.conditions, drain)
    assert (reason and reason.cause) == cause
    assert bool(excluded_gpus(monitor)) is is_excluded


@pytest.mark.parametrize(
    ("reasons", "speed"),
    [
        ((), 100),
        (("applications_clocks_setting",), 100),
        (("hw_power_brake_slowdown",), None),
        (("hw_slowdown",), None),
        (("hw_thermal_slowdown",), None),
        (("sw_power_cap", "sw_thermal_slowdown"), None),
    ],
)
def test_job_slowed_by_hardware_has_no_speed_estimate(reasons, speed):
    snapshot = with_gpu(
        *reasons, power_average_watts=300, power_limit_enforced_watts=700, power_limit_max_watts=700
    )
    lister = SimpleNamespace(
        work=SimpleNamespace(snapshot=snapshot, job_table={}, inventory=Inventory(tuple, tuple)),
        curves=SimpleNamespace(site=()),
        uncapped_ratio=lambda _: None,
        own_limit=lambda _: None,
    )
    row = replace(ListedJob(**dict.fromkeys(signature(ListedJob).parameters)), gpu_uuids=("GPU-1",))

    assert JobLister._with_usage(lister, row).speed_percent == speed


@pytest.mark.parametrize("snapshot", [MISMATCHED, with_gpu(recovery_action=1, utilization_ratio=1)])
def test_unusable_gpu_is_unhealthy_in_every_view(snapshot):
    inventory = SimpleNamespace(gpus=(), lost=(), absent=(), found_count=1, has_nvswitches=False)
    snapshot = replace(snapshot, gpu_inventory=inventory)
    work = SimpleNamespace(
        snapshot=snapshot, others=ExternalWorkloads(), inventory=Inventory(tuple, tuple)
    )
    lister = GpuLister(SimpleNamespace(work=work), SimpleNamespace(own_name=str))

    state = digest(snapshot, agent_version="1", loop_lag_seconds=None)

    assert (state.gpu_count, state.gpu_healthy_count, state.gpu_busy_count) == (1, 0, 0)
    assert [row["state"] for row in lister._own_rows()] == ["faulty"]
    assert why_unusable(snapshot, "gpu-1").startswith("the driver")
    assert not why_unusable(snapshot, "GPU-2")
    on_it, elsewhere = (SimpleNamespace(gpus=(gpu,), is_live=True) for gpu in ("GPU-1", "GPU-2"))
    assert lost_gpus(on_it, snapshot).startswith("GPU-1 is faulty: the driver")
    assert not lost_gpus(elsewhere, snapshot)


def test_status_names_the_gpu_and_the_brake_once(monkeypatch):
    monkeypatch.setattr("esnode.cli.status._links", lambda _: [])
    (fault,) = with_pending_recovery((), with_gpu(recovery_action=1).gpus)
    details = {"gpu_fault": fault.line, "gpu_throttle": "hw_slowdown, hw_power_brake_slowdown"}
    document = defaultdict(
        dict,
        gpus=[{"gpu": "0", "uuid": "GPU-1", "up": True}],
        degradation_flags=[
            {"kind": kind, "subject": "GPU-1", "detail": text} for kind, text in details.items()
        ],
        conditions=[{"kind": "power_brake", "severity": "warning", "text": "brake"}],
    )

    text = " ".join(problem_lines(document, lambda line, _: line))

    assert [text.count(word) for word in ("GPU-1", "-i GPU-1", "brake")] == [1, 1, 1]


@pytest.mark.parametrize(
    ("change", "state", "severity"),
    [
        ({}, "live", "info"),
        ({}, "dead", "warning"),
        ({"wear_ratio": 0.4}, "live", "warning"),
        ({"media_errors_total": 1}, "live", "warning"),
        ({"spare_ratio": 0.1}, "live", "warning"),
        ({"warnings": ("reliability_degraded", "read_only")}, "live", "warning"),
    ],
)
def test_drive_past_its_endurance_is_a_notice_unless_it_fails(change, state, severity):
    worn = NvmeHealth(
        warnings=("reliability_degraded",),
        spare_ratio=1.0,
        spare_threshold_ratio=0.1,
        wear_ratio=1.04,
        unsafe_shutdowns_total=0,
        media_errors_total=0,
    )
    health = replace(worn, **change)
    drive = NvmeReading(
        device="nvme0", model="", serial="", firmware="", state=state, health=health
    )

    (condition,) = conditions(hardware=HardwareReading(drives=(drive,)))

    assert condition.severity == severity


@pytest.mark.parametrize("has_rows", [True, False])
@pytest.mark.parametrize(
    ("counts", "kind"), [((1, 0), "hardware_wear"), ((1, 1), "gpu_ecc"), ((), "gpu_ecc")]
)
def test_memory_repair_after_corrected_errors_is_a_notice(has_rows, counts, kind):
    if has_rows:
        rows = tuple(zip(("corrected", "uncorrected"), counts, strict=False))
        (gpu,) = with_gpu(is_remap_pending=True, remapped_rows=rows).gpus
    else:
        causes = ("multiple_single_bit_ecc_errors", "double_bit_ecc_error")
        (gpu,) = with_gpu(retired_pages=tuple(zip(causes, counts, strict=False))).gpus
        gpu = replace(gpu, detail=GpuDetail(uuid=gpu.uuid, is_retirement_pending=True))

    (condition,) = conditions(gpus=(gpu,), health=diagnose(EMPTY.rates, (gpu,), Thresholds()))

    assert condition.kind == kind


@pytest.mark.parametrize(
    ("bays", "state", "is_fault"),
    [("123", "Fully Redundant", False), ("123", "", True), ("1", "Fully Redundant", True)],
)
def test_spare_bay_of_redundant_supplies_is_no_fault(bays, state, is_fault):
    text = "".join(FIRST.replace("1", bay) for bay in bays)
    text += f"PS4 Status | 54h | ns | 10.4 | No Reading\nPS Redundancy | 77h | ok | 7.1 | {state}"

    assert bool(supply_faults(text, set())) is is_fault
