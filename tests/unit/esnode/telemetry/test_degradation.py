"""Tests the thresholds at which the agent flags a node as degraded, and the score that counts those
flags.
"""

from dataclasses import replace

import pytest

from esnode.model.readings.events import GpuFault
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import (
    DegradationFlag,
    DiskUsage,
    GpuState,
    InterfaceUsage,
    RatesState,
)
from esnode.telemetry.degradation import KINDS, Thresholds, diagnose
from tests.support.builders.samples import bare_gpu
from tests.support.builders.snapshots import gpu_uuid

THRESHOLDS = Thresholds()
NO_RATES = RatesState()


def gpu(reading: GpuReading | None, *, has_new_ecc_errors: bool = False) -> GpuState:
    return GpuState(
        uuid=gpu_uuid(0),
        is_up=reading is not None,
        reading=reading,
        has_new_ecc_errors=has_new_ecc_errors,
    )


def disk(busy: float | None = None, latency: float | None = None) -> RatesState:
    return RatesState(disks=(DiskUsage(device="sda", busy_ratio=busy, latency_seconds=latency),))


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        pytest.param(
            disk(busy=0.8),
            [DegradationFlag(kind="disk_busy", subject="sda", detail="busy 80% of the time")],
            id="busy-disk",
        ),
        pytest.param(disk(busy=0.79), [], id="not-busy-enough"),
        pytest.param(
            disk(latency=0.05),
            [
                DegradationFlag(
                    kind="disk_latency", subject="sda", detail="requests took 50 ms on average"
                )
            ],
            id="slow-disk",
        ),
        pytest.param(disk(), [], id="a-disk-of-which-nothing-is-known"),
        pytest.param(
            RatesState(interfaces=(InterfaceUsage(interface="eth0", drops_per_second=1.0),)),
            [
                DegradationFlag(
                    kind="network_drops", subject="eth0", detail="1.0 packets dropped per second"
                )
            ],
            id="drops",
        ),
        pytest.param(
            RatesState(interfaces=(InterfaceUsage(interface="eth0"),)), [], id="unknown-drops"
        ),
        pytest.param(
            RatesState(tcp_retransmission_ratio=0.02),
            [
                DegradationFlag(
                    kind="tcp_retransmissions",
                    subject="",
                    detail="2.0% of TCP segments retransmitted",
                )
            ],
            id="retransmissions",
        ),
        pytest.param(
            RatesState(swap_pages_per_second=256.0),
            [DegradationFlag(kind="swap", subject="", detail="256 pages swapped per second")],
            id="swapping",
        ),
        pytest.param(RatesState(swap_pages_per_second=255.0), [], id="a-little-swapping"),
    ],
)
def test_a_figure_at_its_threshold_raises_a_flag(
    rates: RatesState, expected: list[DegradationFlag]
) -> None:
    assert list(diagnose(rates, (), THRESHOLDS).flags) == expected


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        pytest.param(
            gpu(bare_gpu(0, throttle_reasons=("gpu_idle", "sw_power_cap", "hw_slowdown"))),
            [("gpu_throttle", "clocks throttled by sw_power_cap, hw_slowdown")],
            id="throttled",
        ),
        pytest.param(gpu(bare_gpu(0, throttle_reasons=("gpu_idle",))), [], id="idle"),
        pytest.param(
            gpu(bare_gpu(0, throttle_reasons=("applications_clocks_setting",))),
            [],
            id="an-operators-choice",
        ),
        pytest.param(
            gpu(bare_gpu(0, throttle_reasons=("hw_thermal_slowdown",))),
            [("gpu_throttle", "clocks throttled by hw_thermal_slowdown")],
            id="heat",
        ),
        pytest.param(gpu(bare_gpu(0, throttle_reasons=None)), [], id="reasons-unknown"),
        pytest.param(gpu(bare_gpu(0)), [], id="reasons-unknown"),
        pytest.param(
            gpu(bare_gpu(0, is_remap_pending=True), has_new_ecc_errors=True),
            [
                (
                    "gpu_ecc",
                    "new uncorrected memory errors, row remapping waits for a reset",
                )
            ],
            id="memory-errors",
        ),
        pytest.param(
            gpu(bare_gpu(0, is_remap_failed=True)),
            [("gpu_ecc", "row remapping failed")],
            id="no-rows-left",
        ),
        pytest.param(gpu(None, has_new_ecc_errors=True), [], id="not-answering"),
    ],
)
def test_gpu_is_flagged_for_faults_that_lose_work_or_data(
    state: GpuState, expected: list[tuple[str, str]]
) -> None:
    flags = diagnose(NO_RATES, (state,), THRESHOLDS).flags

    assert [(flag.kind, flag.detail) for flag in flags] == expected
    assert {flag.subject for flag in flags} <= {gpu_uuid(0)}


def test_the_score_counts_kinds_and_not_devices() -> None:
    rates = RatesState(
        disks=tuple(DiskUsage(device=f"sd{i}", busy_ratio=1.0) for i in range(40)),
        swap_pages_per_second=1000.0,
    )

    health = diagnose(rates, (), THRESHOLDS)

    assert (len(health.flags), health.score) == (41, 2)


def test_configured_thresholds_are_applied() -> None:
    strict = replace(THRESHOLDS, disk_busy_ratio=0.1)

    assert diagnose(disk(busy=0.2), (), strict).score == 1
    assert diagnose(disk(busy=0.2), (), THRESHOLDS).score == 0


def test_every_flag_is_of_a_known_kind_and_can_be_asked_for() -> None:
    rates = RatesState(
        disks=(DiskUsage(device="sda", busy_ratio=1.0, latency_seconds=1.0),),
        interfaces=(InterfaceUsage(interface="eth0", drops_per_second=9.0),),
        tcp_retransmission_ratio=1.0,
        swap_pages_per_second=1e6,
    )
    states = (gpu(bare_gpu(0, throttle_reasons=("hw_slowdown",)), has_new_ecc_errors=True),)

    faults = (GpuFault(gpu="GPU-0", line="Xid 79: reboot the node"),)

    health = diagnose(rates, states, THRESHOLDS, faults)

    assert tuple(flag.kind for flag in health.flags) == KINDS
    assert health.score == len(KINDS)
    assert health.has("disk_busy")
    assert health.has("disk_busy", "sda")
    assert not health.has("disk_busy", "sdb")
