"""A node gossips its health warnings together with its other status.

The warnings use only the space that is left in the message, and an invalid warning leaves the rest
readable.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.base.codec import decode_document, encode_document
from cluster.base.structs import replace
from cluster.status.conditions import KIND_TRAITS, Condition, ConditionKind, Severity, coded_text_of
from cluster.status.gpu_facts import GpuFacts
from cluster.status.model import GpuDigest, NodeState
from cluster.status.wire import STATE_BYTES_MAX, decode_node_state, encode_node_state
from esnode.telemetry.degradation import KINDS
from tests.support.examples import examples

STATE = NodeState(agent_version="0.3.0")
GPU = GpuDigest(index=1, is_up=True, power_draw_watts=700.0, power_cap_watts=700.0)
FAULT = replace(Condition.of(ConditionKind.GPU_FAULT, "Xid 79", "GPU-1"), since_unix_seconds=2**30)
CONDITIONS = st.builds(
    Condition,
    kind=st.text(min_size=1, max_size=60),
    severity=st.sampled_from(Severity),
    since_unix_seconds=st.none() | st.integers(1, 2**32),
    subject=st.text(max_size=60),
    message=st.text(max_size=300),
)


def test_every_kind_has_traits():
    assert set(KINDS) < set(ConditionKind) == set(KIND_TRAITS)


def test_round_trip_orders_by_severity_and_drops_the_messages_of_notices():
    notice = Condition.of(ConditionKind.POWER_CAPPED, "GPU 0, 1")
    decoded = decode_node_state(encode_node_state(replace(STATE, conditions=(notice, FAULT))))
    assert decoded == replace(STATE, conditions=(FAULT, replace(notice, message="")))


@settings(max_examples=examples(60), derandomize=True, deadline=None)
@given(st.lists(CONDITIONS, max_size=20), st.integers(0, 16), st.integers(0, 12))
def test_conditions_use_only_spare_room(conditions, gpu_count, flag_count):
    state = replace(STATE, gpus=(GPU,) * gpu_count, flags=("f" * 40,) * flag_count)
    bare, data = encode_node_state(state), encode_node_state(replace(state, conditions=conditions))
    decoded = decode_node_state(data)

    assert len(data) <= min(STATE_BYTES_MAX, len(bare) + 420)
    assert replace(decoded, conditions=(), omitted_condition_count=0) == state
    assert len(decoded.conditions) + decoded.omitted_condition_count == len(conditions)
    ranks = [condition.rank for condition in decoded.conditions]
    assert ranks == sorted(condition.rank for condition in conditions)[: len(ranks)]


def test_long_path_is_shortened_before_the_cause():
    fault = replace(FAULT, message=f"cannot write {'/folder' * 30}/heads: No space left on device")
    (sent,) = decode_node_state(encode_node_state(replace(STATE, conditions=(fault,)))).conditions
    assert sent.message == "cannot write .../heads: No space left on device"


def test_full_state_is_sent_without_conditions():
    state = replace(STATE, flags=("é" * 40,) * 12)
    assert encode_node_state(replace(state, conditions=(FAULT,))) == encode_node_state(state)


@pytest.mark.parametrize(
    ("field", "conditions", "omitted"),
    [
        ("text", (), 0),
        ((-1,), (), 0),
        ((2, 7, ("short",), ("", 0, 1, "", "")), (), 5),
        (
            (0, ("future", 9, "soon", "\x1b", "", "extra")),
            (Condition(kind="future", severity=Severity.WARNING, subject="?"),),
            0,
        ),
    ],
)
def test_invalid_or_future_conditions_leave_the_state_readable(field, conditions, omitted):
    *fields, _ = decode_document(encode_node_state(replace(STATE, conditions=(FAULT,))))
    expected = replace(STATE, conditions=conditions, omitted_condition_count=omitted)
    assert decode_node_state(encode_document((*fields, field))) == expected


def test_every_gpu_keeps_its_index_and_figure_although_few_messages_fit():
    def of_gpu(kind, facts):
        uuid = f"GPU-{facts.gpu_index:036}"
        return replace(Condition.of(kind, f"GPU {uuid}: " + "advice " * 20, uuid), gpu=facts)

    conditions = (
        of_gpu(ConditionKind.GPU_FAULT, GpuFacts(0, xid=79)),
        of_gpu(ConditionKind.GPU_FAULT, GpuFacts(3, xid=48)),
        of_gpu(ConditionKind.OVERHEATING, GpuFacts(1, celsius=89)),
        of_gpu(ConditionKind.GPU_TOO_HOT, GpuFacts(2, is_cooling=True)),
    )

    sent = decode_node_state(encode_node_state(replace(STATE, conditions=conditions))).conditions

    assert [coded_text_of(condition.describe()) for condition in sent] == [
        "GPU 0 needs a reset, reboot or repair: Xid 79",
        "GPU 3 needs a reset, reboot or repair: Xid 48",
        "GPU 1 is overheating: 89 C",
        "GPU 2 is cooling down",
    ]
    assert sent[-1].text == "GPU 2 is cooling down"


def test_ignored_faults_subject_keeps_its_whole_uuid():
    subject = f"thermal_slowdown:GPU-{0:036}"
    ignored = Condition.of(ConditionKind.CONDITION_IGNORED, "", subject)

    (sent,) = decode_node_state(encode_node_state(replace(STATE, conditions=(ignored,)))).conditions

    assert sent.subject == subject
