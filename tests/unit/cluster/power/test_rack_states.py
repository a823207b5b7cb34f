"""Tests the encoding of a node's gossiped status, and how a rack's summary adds up its nodes."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as some

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId
from cluster.status.model import (
    GPUS_MAX,
    GpuDigest,
    JobCounts,
    NodeState,
    RackBudgetSummary,
    RackState,
    Total,
)
from cluster.status.report import NodeReport, decode_report, encode_report
from cluster.status.summary import ObservedNode, summarise
from cluster.status.wire import (
    decode_node_state,
    decode_rack_state,
    encode_node_state,
    encode_rack_state,
)

tenths = some.one_of(some.none(), some.integers(0, 10**7).map(lambda n: n / 10))
thousandths = some.one_of(some.none(), some.integers(0, 1000).map(lambda n: n / 1000))
counts = some.one_of(some.none(), some.integers(0, 1000))
words = some.text(some.characters(min_codepoint=32, max_codepoint=126), max_size=40)

gpus = some.builds(
    GpuDigest,
    index=some.integers(0, 64),
    is_up=some.booleans(),
    power_draw_watts=tenths,
    power_cap_watts=tenths,
    utilization_ratio=thousandths,
    memory_used_ratio=thousandths,
    temperature_celsius=tenths,
    is_throttled=some.one_of(some.none(), some.booleans()),
)
states = some.builds(
    NodeState,
    agent_version=words,
    power_draw_watts=tenths,
    power_draw_source=words,
    is_power_draw_estimated=some.booleans(),
    power_draw_age_seconds=tenths,
    power_cap_watts=tenths,
    gpu_draw_watts=tenths,
    gpu_cap_watts=tenths,
    gpu_limit_watts=tenths,
    gpu_count=counts,
    gpu_healthy_count=counts,
    gpu_busy_count=counts,
    gpus=some.lists(gpus, max_size=4).map(tuple),
    cpu_utilization_ratio=thousandths,
    memory_used_ratio=thousandths,
    temperature_max_celsius=tenths,
    jobs=some.builds(JobCounts, running=counts, migrating=counts, held=counts, queued=counts),
    degradation_score=counts,
    flags=some.lists(words, max_size=4).map(tuple),
    loop_lag_seconds=thousandths,
    power_lowest_watts=tenths,
    power_highest_watts=tenths,
    pooled_draw_watts=some.none() | some.integers(1, 200_000).map(float),
)


@given(states)
def test_node_state_round_trips(state: NodeState) -> None:
    assert decode_node_state(encode_node_state(state)) == state


@given(some.binary(max_size=300))
def test_arbitrary_bytes_decode_or_raise_malformed(data: bytes) -> None:
    for decode in (decode_node_state, decode_rack_state, decode_report):
        try:
            decode(data)
        except Malformed:
            continue


def test_largest_node_state_fits_one_statement() -> None:
    gpu = GpuDigest(
        index=15,
        is_up=True,
        power_draw_watts=1399.9,
        power_cap_watts=1400.0,
        utilization_ratio=0.999,
        memory_used_ratio=0.999,
        temperature_celsius=104.9,
        is_throttled=True,
    )
    state = NodeState(
        agent_version="10.20.30.dev1234+abcdefg",
        power_draw_watts=25_999.9,
        power_draw_source="simulated",
        power_draw_age_seconds=599.9,
        gpus=(gpu,) * GPUS_MAX,
        flags=("x" * 20,) * 12,
    )

    assert len(encode_node_state(state)) <= 900


def test_fields_of_a_later_version_are_passed_over_and_missing_ones_are_unknown() -> None:
    state = NodeState(agent_version="0.2.0", power_draw_watts=812.5, gpu_count=8)
    document = decode_document(encode_node_state(state))

    later = decode_node_state(encode_document((*document, "new", (1, 2))))
    earlier = decode_node_state(encode_document(document[:3]))

    assert later == state
    assert earlier == NodeState(agent_version="0.2.0", power_draw_watts=812.5)


def test_nan_decodes_as_unknown() -> None:
    state = NodeState(agent_version="0.2.0", power_draw_watts=float("nan"))

    assert decode_node_state(encode_node_state(state)).power_draw_watts is None


def received(
    draw: float | None, *, status: str = "alive", age: float = 0.5, estimated: bool = False
) -> ObservedNode:
    state = NodeState(
        agent_version="0.2.0",
        power_draw_watts=draw,
        is_power_draw_estimated=estimated,
        power_draw_age_seconds=1.0,
        gpu_count=8,
        temperature_max_celsius=60.0 + (draw or 0.0) / 100,
    )
    return ObservedNode(status=status, state=state, age_seconds=age)


def test_rack_aggregate_includes_reporting_node_count() -> None:
    silent = ObservedNode(status="suspect", state=None, age_seconds=None)

    rack = summarise(
        RackId("r01"), [received(500.0), received(None), received(700.0, age=3.0), silent]
    )

    assert rack.power_draw_watts == Total(value=1200.0, known_count=2, age_seconds=4.0)
    assert rack.counts == (("alive", 3), ("suspect", 1))
    assert rack.gpu_count == 24
    assert rack.temperature_max_celsius == 67.0


def test_aggregate_without_reports_is_unknown_not_zero() -> None:
    rack = summarise(RackId("r01"), [ObservedNode(status="alive", state=None, age_seconds=None)])

    assert rack.power_draw_watts.value is None
    assert rack.gpu_count is None


def test_failed_node_contributes_only_to_status_counts() -> None:
    rack = summarise(RackId("r01"), [received(500.0), received(700.0, status="failed")])

    assert rack.power_draw_watts.value == 500.0
    assert rack.counts == (("alive", 1), ("failed", 1))


def test_only_jobs_of_failed_nodes_count_as_held() -> None:
    jobs = JobCounts(running=3, migrating=1, held=0, queued=2)
    states = ("alive", "degraded", "failed", "left")
    reported = NodeState(agent_version="0.2.0", jobs=jobs)

    rack = summarise(
        RackId("r01"), [ObservedNode(status=one, state=reported, age_seconds=1.0) for one in states]
    )

    assert rack.jobs == JobCounts(running=6, migrating=2, held=6, queued=4)


def test_unreported_job_counts_are_unknown_not_zero() -> None:
    reported = NodeState(agent_version="0.2.0")

    rack = summarise(
        RackId("r01"), [ObservedNode(status="failed", state=reported, age_seconds=1.0)]
    )

    assert rack.jobs == JobCounts()


def test_older_state_reports_only_running_jobs() -> None:
    state = NodeState(agent_version="0.1.0", jobs=JobCounts(running=2, held=0, queued=0))
    fields = decode_document(encode_node_state(state))

    assert decode_node_state(encode_document(fields[:25])).jobs == JobCounts(running=2)


def test_one_estimate_makes_the_sum_an_estimate() -> None:
    rack = summarise(RackId("r01"), [received(500.0), received(700.0, estimated=True)])

    assert rack.power_draw_watts.is_estimated


@given(states, some.integers(0, 30))
def test_rack_state_round_trips(state: NodeState, age: int) -> None:
    rack = summarise(
        RackId("r01"), [ObservedNode(status="alive", state=state, age_seconds=float(age))]
    )

    rack = replace(rack, power=RackBudgetSummary(budget_watts=9e3, stranded_watts=0.0, grade="A"))
    read = decode_rack_state(encode_rack_state(rack))

    assert (read.counts, read.jobs, read.power) == (rack.counts, rack.jobs, rack.power)
    assert decode_rack_state(encode_rack_state(RackState(rack=RackId("r02")))) == RackState(
        rack=RackId("r02")
    )


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(NodeReport(node_id=NodeId(b"n" * 16), status="alive"), id="bare"),
        pytest.param(
            NodeReport(
                node_id=NodeId(b"n" * 16),
                status="suspect",
                status_age_seconds=1.5,
                contact_age_seconds=0.0,
                state=b"state",
                state_age_seconds=2.5,
                view_digest=2**64 - 1,
            ),
            id="full",
        ),
    ],
)
def test_report_round_trips(report: NodeReport) -> None:
    assert decode_report(encode_report(report)) == report


def test_node_state_with_added_power_fields_stays_compatible() -> None:
    known = NodeState(agent_version="0.2.0", power_draw_watts=900.0)
    later = NodeState(
        agent_version="0.2.0", power_draw_watts=900.0, power_lowest_watts=800.0,
        power_highest_watts=7100.5,
    )  # fmt: skip

    fields, more = (decode_document(encode_node_state(one)) for one in (known, later))

    assert more == (*fields, (), 8000, 71005)
    assert decode_node_state(encode_node_state(known)).power_lowest_watts is None
