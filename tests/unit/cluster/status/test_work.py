"""Each node gossips a summary of its power-capped jobs and unused GPUs.

Tests the summary's encoding, its size limit, and how a rack's summaries are added up.
"""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import decode_document, encode_document
from cluster.status.model import GPUS_MAX, GpuDigest, NodeState
from cluster.status.summary import ObservedNode, summarise
from cluster.status.wire import (
    STATE_BYTES_MAX,
    decode_node_state,
    decode_rack_state,
    encode_node_state,
    encode_rack_state,
)
from cluster.status.work import NamedJob, WorkDigest, add_work, decode_work

WORK = WorkDigest(
    capped_job_count=2,
    lowest_speed_percent=63,
    slowest_job=NamedJob(name="train", user="ada"),
    limited_by="rack",
    unused_gpu_count=1,
    longest_unused_seconds=700,
    longest_unused_job=NamedJob(name="notebook", user="bob"),
)
STATE = NodeState(agent_version="0.7.0", work=WORK)


def test_digest_round_trips_and_only_appends_to_the_older_fields() -> None:
    older = decode_document(encode_node_state(replace(STATE, work=None)))

    assert decode_node_state(encode_node_state(STATE)) == STATE
    assert decode_document(encode_node_state(STATE))[: len(older)] == older
    assert decode_node_state(encode_document(older)).work is None


def test_digest_never_makes_a_state_too_large() -> None:
    gpu = GpuDigest(index=0, is_up=True, power_draw_watts=700.0, power_cap_watts=700.0)
    kept = set()
    for length in range(10, 41):
        full = replace(
            STATE,
            gpus=(gpu,) * GPUS_MAX,
            flags=("f" * 40,) * 12,
            acknowledged_changes=("c" * length,) * 6,
        )
        without = len(encode_node_state(replace(full, work=None)))
        data = encode_node_state(full)
        assert len(data) <= max(STATE_BYTES_MAX, without)
        kept.add(decode_node_state(data).work)

    assert kept == {WORK, WORK.without_names(), None}


def test_long_names_are_truncated_visibly() -> None:
    work = replace(WORK, slowest_job=NamedJob(name="é" * 100, user="a\x1b[2J"))

    job = decode_node_state(encode_node_state(replace(STATE, work=work))).work.slowest_job

    assert job.name == "é" * 14 + "..."
    assert job.user.isprintable()


def test_sum_keeps_the_worst_job_of_each_kind() -> None:
    slower = WorkDigest(capped_job_count=1, lowest_speed_percent=0, limited_by="thermal")

    total = add_work([WORK, slower, WorkDigest()])

    assert (total.capped_job_count, total.lowest_speed_percent) == (3, 0)
    assert (total.slowest_job, total.limited_by) == (None, "thermal")
    assert total.longest_unused_job.name == "notebook"


def test_summary_has_figures_only_if_every_live_node_reports_them() -> None:
    def summary(*states: NodeState) -> WorkDigest | None:
        nodes = [ObservedNode(status="alive", state=state, age_seconds=0.0) for state in states]
        return decode_rack_state(encode_rack_state(summarise("r01", nodes))).work

    assert summary(STATE) == WORK.without_names()
    assert summary(STATE, replace(STATE, work=None)) is None


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 2**40) | st.text(max_size=60) | st.binary(),
    lambda inner: st.lists(inner, max_size=11).map(tuple),
)


@given(st.tuples(*[st.integers(0, 120) | VALUES] * 6, VALUES, VALUES, VALUES) | VALUES)
def test_any_value_decodes_to_a_plausible_digest_or_to_none(value) -> None:
    if (work := decode_work(value)) is not None:
        assert 0 <= (work.lowest_speed_percent or 0) <= 100
        assert min(work.capped_job_count, work.unused_gpu_count) >= 0
        assert work.limited_by.isprintable()
