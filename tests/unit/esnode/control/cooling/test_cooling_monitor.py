"""A hot GPU gets no new jobs in enforce mode, and is only reported in observe mode."""

import pytest

from cluster.base.structs import replace
from esnode.control.cooling.monitor import ThermalMonitor
from tests.support.builders.bmc_readings import bmc
from tests.support.builders.gpu_machines import gpu, machine


def watched(rules: str, *, margin: float) -> tuple[ThermalMonitor, list[str]]:
    notices: list[str] = []
    watch = ThermalMonitor(lambda feature: rules, notices.append)
    for second in range(12):
        hot = machine(
            gpu(0, temperature_margin_celsius=margin), gpu(1, temperature_margin_celsius=40.0)
        )
        watch.tick(hot, 100.0 + second)
    return watch, notices


def test_a_hot_gpu_gets_no_new_work_and_the_others_do():
    watch, reported = watched("", margin=3.0)

    refusals = watch.excluded_gpus()

    assert list(refusals) == ["GPU-0"]
    assert "hot" in refusals["GPU-0"]
    assert any("GPU-0 is hot" in line for line in reported)


def test_observe_mode_reports_a_hot_gpu_without_acting():
    watch, reported = watched("control_thermal is observe", margin=3.0)

    assert watch.excluded_gpus() == {}
    assert any("no action taken: control_thermal is observe" in line for line in reported)


def test_cool_gpus_produce_no_messages():
    watch, reported = watched("", margin=40.0)

    assert (watch.excluded_gpus(), reported) == ({}, [])


def migration_only():
    return ThermalMonitor(
        lambda feature: "" if feature == "migration" else "observe", lambda line: None
    )


def run(watch, seconds, margin):
    """Report for `seconds` that GPU 0 is this far below its highest temperature.

    GPU 1 is warm, but needs no action.
    """
    gpus = gpu(0, temperature_margin_celsius=margin), gpu(1, temperature_margin_celsius=6.0)
    for _ in range(seconds):
        watch.tick(machine(*gpus), (watch.now or 0.0) + 1)


def test_an_evacuated_gpu_stays_excluded_after_it_cools_and_across_a_restart():
    watch = migration_only()
    run(watch, 5, margin=-2.0)
    assert list(watch.excluded_gpus()) == ["GPU-0"]

    watch.exclude(["GPU-0", "GPU-1"])
    run(watch, 400, margin=40.0)
    assert list(watch.excluded_gpus()) == ["GPU-0"]

    restarted = migration_only()
    restarted.restore(watch.saved_states())
    run(restarted, 490, margin=40.0)
    assert "GPU-0" in restarted.excluded_gpus()
    run(restarted, 20, margin=40.0)
    assert "GPU-0" not in restarted.excluded_gpus()


@pytest.mark.parametrize(
    ("sensors", "is_blocked"),
    [
        ({"Inlet Temp": 43, "Exhaust Temp": 30}, True),
        ({"01-Inlet Ambient": 43}, True),
        ({"Front Panel Temp": 43, "TEMP_AMBIENT": 0}, True),
        ({"INLET_TEMP_L": 24, "INLET_TEMP_R": 43}, False),
        ({"PSU1 Inlet Temp": 43, "Coolant Inlet": 45, "System Temp": 50}, False),
        ({"Inlet Temp": 255}, False),
    ],
)
def test_hot_inlet_air_blocks_new_jobs_until_it_cools(sensors, is_blocked):
    watch = ThermalMonitor(lambda feature: "", lambda line: None)
    cool = machine(gpu(0, temperature_margin_celsius=40.0))
    ipmi = bmc(";".join(f"{name}|7.1|{value} degrees C" for name, value in sensors.items()))
    for second in range(30):
        watch.tick(replace(cool, ipmi=ipmi), second)
    assert ["inlet" in reason for reason in watch.excluded_gpus().values()] == [True] * is_blocked
    assert not watch.decisions[0].must_drain

    cooled = replace(cool, ipmi=bmc("Inlet Temp|7.1|37 degrees C"))
    for second in range(30, 900):
        watch.tick(cooled, second)
    assert not watch.excluded_gpus()
