"""A node's draw for feedback counts every device, with or without a usable meter."""

import pytest

from cluster.base.structs import replace
from esnode.model.readings.limits import LimitRange
from esnode.model.readings.snapshot import PowerState
from esnode.power.measure.rack_share import NodeLine
from esnode.power.measure.snapshot_loads import device_loads
from tests.support.builders.metered_server import (
    LIMIT_WATTS,
    NAMES,
    TRUE_WATTS,
    MeteredServer,
    snapshot_of,
)

GPU_WATTS = 4 * LIMIT_WATTS
CPU = LimitRange(device="cpu0", kind="cpu", minimum_watts=100, maximum_watts=350)


def observe_without_meter(server, *, age_seconds=0.0):
    snapshot = snapshot_of(dict.fromkeys(NAMES, LIMIT_WATTS), 0, LIMIT_WATTS)
    gpus = tuple(replace(gpu, age_seconds=age_seconds) for gpu in snapshot.gpus)
    snapshot = replace(snapshot, gpus=gpus, power=PowerState())
    server.now += 1
    server.devices.record_loads(device_loads(snapshot), server.now)
    return server.tracker.observe(snapshot, server.devices, is_settled=False, now=server.now)


def add_unread_cpu(server):
    server.devices.record_discovery([*(part.range for part in server.devices.parts()), CPU])


def test_cpu_without_a_draw_counts_at_its_limit():
    server = MeteredServer(rest_watts=TRUE_WATTS)
    add_unread_cpu(server)

    observe_without_meter(server)

    expected_watts = (GPU_WATTS + 350 + TRUE_WATTS) / 0.92
    assert server.tracker.feedback_watts == pytest.approx(expected_watts, abs=1)


def test_cpu_without_a_draw_explains_a_higher_reading():
    server = MeteredServer(rest_watts=TRUE_WATTS)
    add_unread_cpu(server)

    server.other_watts = TRUE_WATTS + 200
    server.run(900)

    assert (server.tracker.unconfirmed_watts, server.reserve_watts) == (None, TRUE_WATTS)


def test_stale_readings_of_the_gpus_give_no_feedback():
    server = MeteredServer(rest_watts=TRUE_WATTS)

    observe_without_meter(server, age_seconds=60)

    assert (server.tracker.feedback_source, server.tracker.feedback_watts) == (None, None)


def test_node_without_a_meter_follows_its_part_of_the_racks_meter(monkeypatch):
    server = MeteredServer(rest_watts=TRUE_WATTS)
    line = NodeLine(base_watts=800, high_base_watts=850, slope=1.25)
    monkeypatch.setattr(server.tracker.rack_share, "update", lambda *_: line)

    draw = observe_without_meter(server)

    assert (draw.watts, draw.is_estimated) == (800 + 1.25 * GPU_WATTS, True)
    assert server.tracker.feedback_watts == 850 + 1.25 * GPU_WATTS
    # A draw of 2,300 W leaves the GPUs 1,200 W, and the cap adds the whole reserve to that.
    cap_watts = server.tracker.tuned_cap_watts(server.devices, 2300, server.now)
    assert cap_watts == pytest.approx((1200 + TRUE_WATTS) / 0.92, abs=1)


def test_working_meter_shows_the_unused_reserve_and_its_own_line():
    server = MeteredServer("ideal", rest_watts=TRUE_WATTS + 460)

    status = server.tracker.describe_meter(server.devices, server.now)

    true_watts = (GPU_WATTS + TRUE_WATTS) / 0.92
    assert server.tracker.unused_reserve_watts == pytest.approx(500, abs=100)
    assert status["reading_watts"] == pytest.approx(true_watts, abs=2)
    assert status["base_watts"] + status["slope"] * GPU_WATTS == pytest.approx(true_watts, abs=5)


def test_distrusted_meter_publishes_no_line():
    server = MeteredServer(rest_watts=TRUE_WATTS)
    server.wrong_watts = 30_000
    server.run(10)

    assert "slope" not in server.tracker.describe_meter(server.devices, server.now)


def test_draw_is_unconfirmed_only_until_the_reserve_covers_the_meter():
    server = MeteredServer(rest_watts=TRUE_WATTS)
    server.crash()

    server.other_watts = TRUE_WATTS + 600
    server.run(40)
    assert server.draw.source == "unconfirmed"
    server.run(900)

    assert (server.draw.source, server.draw.is_estimated) == ("dcmi", False)
