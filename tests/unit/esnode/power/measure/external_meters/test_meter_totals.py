"""Tests the rack's total draw from its power meters, and the power usage effectiveness (PUE)."""

from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from cluster.power.meter import MeterReport, MeterState
from cluster.status.model import GpuDigest, NodeState, RackState, Total
from cluster.status.wire import (
    STATE_BYTES_MAX,
    decode_node_state,
    encode_node_state,
    encode_rack_state,
)
from esnode.model.readings.power import ChassisPowerReading
from esnode.model.readings.sample import Reading, Sample
from esnode.power.measure.external_meters.cluster_draw import cluster_watts
from esnode.power.measure.external_meters.pue import compute_pue
from esnode.power.measure.external_meters.rack_total import RackNode, RackTotalTracker
from esnode.power.rack.truncation import fit_state
from esnode.telemetry.derive.node_meters import select_meter
from tests.support.builders.meters import meter_status

SWITCH = SimpleNamespace(node_id=None, is_static=True, floor_watts=100)


def report(name, watts=None, state="ok", age=1.0, circuit=None):
    return MeterReport(
        id=name,
        fingerprint=ord(circuit or name[0]),
        state=MeterState(state),
        watts=watts,
        age_seconds=age,
        max_age_seconds=10,
    )


def node(*meters, draw=1000, age=0.5):
    state = NodeState(agent_version="", power_draw_watts=draw, meters=meters)
    return RackNode(name="", state=decode_node_state(encode_node_state(state)), age_seconds=age)


def total(*nodes, tracker=None, now=0, retired=()):
    named = {at: replace(one, name=f"n{at}") for at, one in enumerate(nodes)}
    config = SimpleNamespace(slots=[SWITCH], retired_nodes=retired, meters=(), budget_watts=5000)
    return (tracker or RackTotalTracker()).update(named, config, now)


A, B = report("a", 1200), report("b", 1300)


@pytest.mark.parametrize(
    "nodes",
    [
        (node(A, B), node(A, B)),
        (node(A, B), node()),
        (node(A), node(B)),
        (node(A, B), node(report("other-name", 1200, circuit="a"))),
        (node(A, B), node(report("a", 1200, circuit="z"))),
        (node(A, B), node(report("a", state="unreachable"), report("b", state="disabled"))),
        (node(A, B), node(report("a", 5000))),
    ],
)
def test_each_pdu_counts_once(nodes):
    result = total(*nodes)

    assert (result.watts, result.nodes_watts, result.unaccounted_watts) == (2500, 2000, 400)


@pytest.mark.parametrize(
    ("second", "state", "lower_bound"),
    [
        (node(report("b", state="unreachable")), "unreachable", 1200),
        (node(report("b", state="pending")), "pending", 1200),
        (node(report("b", 1300, age=9.8)), "stale", 1200),
        (node(B, age=20), "no_reader", 1200),
        (node(report("b", -1)), "invalid", 1200),
        (node(report("b", float("nan"))), "invalid", 1200),
        (node(), "implausible", 1200),
        (node(report("b", 13000)), "implausible", None),
    ],
)
def test_unreliable_meter_total_is_unknown(second, state, lower_bound):
    result = total(node(A), second)

    assert (result.state, result.watts, result.unaccounted_watts) == (state, None, None)
    assert (result.draw().watts, result.draw().is_lost) == (lower_bound, True)


def test_a_dead_readers_meter_can_be_disabled_or_retired():
    dead, disabled = node(A, B, age=100), [report(name, state="disabled") for name in "ab"]

    assert total(dead, node(disabled[0])).draw().is_lost
    assert not total(dead, node(*disabled)).draw().is_lost
    assert total(dead, node(), retired=[0]) is None


def states(*phases):
    """Yield the state of the rack's metered total at the end of each phase.

    A phase is (seconds, metered watts, node's draw).
    """
    tracker, now = RackTotalTracker(), 0
    for seconds, watts, draw in phases:
        for _ in range(seconds):
            now += 1
            result = total(node(report("a", watts), draw=draw), tracker=tracker, now=now)
        yield result.state


def test_a_meter_may_lag_behind_a_rising_load():
    phases = (60, 1000, 1000), (10, 1001, 3000), (10, 1002, 3000), (1, 3000, 3000)

    assert list(states(*phases)) == ["ok", "ok", "implausible", "ok"]


def test_a_constant_total_is_frozen_only_if_the_nodes_change():
    phases = (600, 3000, 2900), (20, 3000, 2000), (20, 3000, 2000), (5, 3000, 2900), (1, 2990, 2900)

    assert list(states(*phases)) == ["ok", "ok", "frozen", "frozen", "ok"]


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 1)])
def test_a_peer_that_appears_or_leaves_is_no_change_of_draw(before, after):
    tracker = RackTotalTracker()

    def state(count, seconds, draw=1000):
        nodes = [node(A, B, draw=draw)] * count
        for now in seconds:
            result = total(*nodes, tracker=tracker, now=now)
        return result.state

    assert state(before, range(2)) is MeterState.OK
    assert state(after, range(2, 60)) is MeterState.OK
    assert state(after, range(60, 120), draw=500) is MeterState.FROZEN


def test_one_peer_falling_silent_as_another_returns_is_no_change_of_draw():
    tracker = RackTotalTracker()
    before = node(A, B), node(draw=300), node(draw=1000, age=600)
    after = node(A, B), node(draw=300, age=600), node(draw=1000)

    assert total(*before, tracker=tracker).state is MeterState.OK
    for now in range(1, 60):
        assert total(*after, tracker=tracker, now=now).state is MeterState.OK


def test_maximum_meter_count_fits_in_the_largest_gossip_state():
    meters = tuple(report(str(n) * 24, state="misconfigured") for n in range(8))
    gpus = (GpuDigest(index=0, is_up=True, power_draw_watts=700, power_cap_watts=700),) * 16
    state = NodeState(agent_version="1", gpus=gpus, flags=("f" * 40,) * 12, meters=meters)
    data = encode_node_state(fit_state(state, ()))

    assert len(data) <= STATE_BYTES_MAX < len(encode_node_state(state))
    assert decode_node_state(data).meters == meters


def test_a_node_meter_below_the_gpus_is_rejected():
    value = ChassisPowerReading(power_watts=900)
    reading = Reading(node_meter=Sample(value=value, taken_at_seconds=0, stale_after_seconds=10))

    assert select_meter(reading, now=1, gpu_watts=600)[0].source == "meter"
    assert select_meter(reading, now=1, gpu_watts=1400)[0] is None


@pytest.mark.parametrize(
    ("facility", "it", "ratio"),
    [
        ([700, 600], [], 1.3),
        ([3000], [1500, 500], 1.5),
        ([1300, None], [], None),
        ([1300], [1000, None], None),
        ([1300], [0], None),
        ([900], [], None),
        ([90_000], [], None),
    ],
)
def test_pue_is_a_ratio_or_has_a_reason(facility, it, ratio):
    meters = [meter_status("facility", w) for w in facility] + [meter_status("it", w) for w in it]
    pue = compute_pue(meters, lambda: 1000)

    assert (pue.ratio, bool(pue.reason)) == (ratio, ratio is None)


@pytest.mark.parametrize(
    ("third", "age", "racks", "watts"),
    [
        ("left", 5, 1, 5000),
        ("failed", 5, 1, None),
        ("left", 100, 1, None),
        ("left", 100, 800, 3_201_000),
    ],
)
def test_the_clusters_draw_needs_every_node_of_every_rack(third, age, racks, watts):
    draw = Total(value=4000, known_count=2)
    summary = RackState(rack="r2", counts=(("alive", 2), (third, 1)), power_draw_watts=draw)
    view = SimpleNamespace(payload=encode_rack_state(summary), age_seconds=age)
    views = {f"other{number}": view for number in range(racks)}
    members = [(SimpleNamespace(identity=SimpleNamespace(rack=one)), "alive") for one in views]
    queries = SimpleNamespace(statuses=lambda _: members, racks=lambda _: views)
    keys = SimpleNamespace(identity=SimpleNamespace(rack="r1"))
    host = SimpleNamespace(
        keys=keys, now=0, peer=SimpleNamespace(gossip=SimpleNamespace(queries=queries))
    )

    assert cluster_watts(host, [node()], None) == watts


def test_low_first_reading_is_a_fault_only_after_the_lag():
    tracker, lagging = RackTotalTracker(is_continuous=True), node(report("a", 400))
    results = [total(lagging, tracker=tracker, now=now) for now in (100, 114, 118)]

    assert [result.state.is_fault for result in results] == [False, False, True]
    assert [result.watts for result in results] == [None] * 3


def draws(*phases):
    """Return the rack draw that the emergency throttle sees in each second.

    A phase is (seconds, meter A's watts, meter B's watts, node's draw).
    """
    tracker = RackTotalTracker()
    results = []
    for seconds, first, second, draw in phases:
        for elapsed in range(seconds):
            now = len(results)
            if first == "silent":
                meter = report("a", 1000, age=elapsed + 2.0)
            else:
                meter = report("a", 1000 if first == "stuck" else first + (now + 1) % 2)
            reader = node(meter, report("b", second + now % 2), draw=draw)
            results.append(total(reader, tracker=tracker, now=now).draw())
    return results


@pytest.mark.parametrize("state", ["silent", "stuck"])
def test_load_that_moves_to_another_feed_counts_once(state):
    results = draws((30, 1000, 1000, 2000), (30, state, 2000, 2000), (9, 1000, 1000, 2000))

    assert max(result.watts for result in results) < 2010


@pytest.mark.parametrize(("first", "second", "seconds"), [(1500, 1500, 1), (1000, 2000, 3)])
def test_real_rise_counts_once_every_meter_was_read(first, second, seconds):
    assert draws((30, 1000, 1000, 2000), (seconds, first, second, 2000))[-1].watts >= 3000


def test_undeclared_load_counts_while_its_meter_is_lost():
    last = draws((30, 1000, 1000, 1500), (12, "silent", 1000, 1500))[-1]

    assert last.is_lost
    assert last.watts == pytest.approx(2000, abs=5)
    assert last.assumed_watts == pytest.approx(2000, abs=5)


@pytest.mark.parametrize("lost", [report("a", 0), report("a", 1000, age=600)])
def test_returning_feed_does_not_halve_the_total(lost):
    tracker = RackTotalTracker()
    for now in range(30):
        total(node(lost, report("b", 2000 + now % 2), draw=2000), tracker=tracker, now=now)

    for now in range(30, 40):
        meters = (report(name, 1000 + now % 2) for name in "ab")
        shown = total(node(*meters, draw=2000), tracker=tracker, now=now)
        assert shown.watts == pytest.approx(2000, abs=5)
