"""Behavior of particular AMD models and driver versions."""

import errno
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.drivers.drm import Amd, DrmDriver
from esnode.drivers.drm.amd_metrics import parse_metrics
from esnode.drivers.files import explain_error, read_text
from esnode.drivers.limits import GpuLimits
from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.thermal_severity import ThermalLevel, thermal_sample, worst_of
from esnode.power.measure.snapshot_loads import gpus_without_limit
from esnode.telemetry.derive.gpu import GpuDeriver, total_draw_watts
from tests.support.builders.drm_trees import metrics_1_3, write_amd
from tests.support.builders.host_trees import write_tree
from tests.support.builders.samples import gpus_at
from tests.support.harness.hardware.amd_drivers import driver_of, read


def test_a_reset_never_changes_a_cards_identity(tmp_path):
    write_amd(tmp_path, 0)

    def read_file(path):
        fails = error and path.endswith("unique_id")
        return explain_error(path, OSError(error, "")) if fails else read_text(path)

    driver = DrmDriver(Amd(sysfs=tmp_path / "sys", read=read_file), sysfs=tmp_path / "sys")
    error = errno.EPERM
    first = driver.discover()
    assert (first.gpus, first.found_count) == ((), 1)
    assert "resetting" in first.lost[0].reason
    for error in (0, errno.EPERM, errno.ENOENT):
        assert [gpu.uuid for gpu in driver.discover().gpus] == ["GPU-e0880c05003c3240"], error


@pytest.mark.parametrize(
    ("bit", "junction", "reasons"),
    [
        (36, 38, ()),
        (36, 97, ("sw_thermal_slowdown",)),
        (38, 38, ("sw_thermal_slowdown",)),
        (57, 38, ("bit_57",)),
    ],
)
def test_the_hotspot_bit_counts_only_near_the_limit(tmp_path, bit, junction, reasons):
    files = {"gpu_metrics": metrics_1_3(1 << bit), "hwmon/hwmon0/temp2_input": f"{junction}000\n"}
    write_tree(write_amd(tmp_path, 0), files)
    assert read(tmp_path).throttle_reasons == reasons


def test_deferred_errors_and_every_block_are_counted(tmp_path):
    files = {"umc_err_count": "ue: 0\nce: 0\nde: 7\n", "xgmi_wafl_err_count": "ue: 3\nce: 0\n"}
    write_tree(write_amd(tmp_path, 0) / "ras", files)
    counts = {c.location: c.errors_total for c in read(tmp_path).ecc if c.error == "uncorrected"}
    assert counts == {"total": 10, "device_memory": 7, "xgmi_wafl": 3, "gfx": 0}


@pytest.mark.parametrize(
    ("limit", "level"), [(105, ThermalLevel.OK), (90, ThermalLevel.CRITICAL), (0, ThermalLevel.HOT)]
)
def test_memory_is_judged_by_the_cards_own_limit(tmp_path, limit, level):
    files = {"temp3_input": "92000\n", "temp3_crit": f"{limit * 1000}\n"}
    write_tree(write_amd(tmp_path, 0) / "hwmon/hwmon0", files)
    assert worst_of(thermal_sample(read(tmp_path), at_seconds=0).temperatures).level == level


def test_the_second_die_of_an_mi250_counts_within_the_first(tmp_path):
    write_amd(tmp_path, 0)
    write_tree(
        write_amd(tmp_path, 1) / "hwmon/hwmon1", {"power1_cap": "0\n", "power1_input": "0\n"}
    )
    for uevent in tmp_path.rglob("uevent"):
        uevent.write_text(uevent.read_text().replace("74A1", "740C"))
    driver = driver_of(tmp_path)
    gpus = driver.discover().gpus
    reading = gpus_at(0, {gpu.index: driver.read(gpu) for gpu in gpus})

    assert "first die" in GpuLimits(driver).limit_range(gpus[1].uuid).reason
    states = GpuDeriver().derive(reading, now=0)
    assert total_draw_watts(reading, states, now=0) == 180
    snapshot = Snapshot(taken_at_seconds=0, sequence=1, gpus=states)
    assert gpus_without_limit(snapshot) == {states[0].uuid: False}


def table_1_8(*residencies):
    return struct.pack("<HBB6H3Q6I", 64, 1, 8, *[40] * 6, 5300, 5 << 16, 1, *residencies)


def table_1_9(*residencies):
    body = struct.pack("<Q3H", 2 << 24 | 2 << 20 | 3, 40, 41, 42)
    body += struct.pack("<QQ", 6 << 20 | 7 << 10 | 1, 5 << 16)
    for key, value in enumerate(residencies, 9):
        body += struct.pack("<QI", 4 << 20 | key << 10 | 1, value)
    return struct.pack("<HBBi", 8 + len(body), 1, 9, 8) + body


@pytest.mark.parametrize("table", [table_1_8, table_1_9])
def test_newer_tables_give_energy_and_throttling(tmp_path, table):
    path = write_amd(tmp_path, 0) / "gpu_metrics"
    driver = driver_of(tmp_path)
    (gpu,) = driver.discover().gpus
    capped = ("sw_power_cap",)
    for cycles, power, reasons in [
        (100, 9, None),
        (200, 50, capped),
        (200, 50, capped),
        (300, 50, ()),
        (5, 0, None),
    ]:
        path.write_bytes(table(cycles, 0, power, 3, 0, 0))
        reading = driver.read(gpu)
        assert (reading.energy_joules_total, reading.throttle_reasons) == (5, reasons)


@given(st.integers(0, 10), st.binary(max_size=200))
def test_any_table_body_is_parsed(minor, body):
    assert (
        parse_metrics(struct.pack("<HBB", 4 + len(body), 1, minor) + body).version == f"1.{minor}"
    )
