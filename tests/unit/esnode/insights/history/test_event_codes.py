"""Each event has a stable code, so that programs need not parse its text.

For an event from an older agent, which sends no code, the code is derived from the text.
"""

import json
from collections import Counter
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.power.effects import EmergencyChanged
from esnode.federation.events import ClusterEvents
from esnode.insights.history.timeline import Event, merge
from esnode.jobs.cluster.queries.listing_wire import ListedJob
from esnode.model.codes import EventCode, EventMessage
from esnode.model.readings.host import Absence
from esnode.model.uncoded_text import cause_code, event_code
from esnode.power.enforce.setter.messages import RangesListed, decode_reply, encode_reply
from esnode.power.node.governor import report_effect
from esnode.views.text.event_filter import event_type
from tests.support.builders.calls import decode_job_list, encode_job_list

OLD_EVENTS = [
    ("power", "rack:r01: emergency power throttle is now 40.0%: n1 measured", "throttle-changed"),
    ("power", "rack:r01: overload began: The rack draws 5,000 W", "overload-began"),
    ("power", "temporary limit 0f3a of rack r01 ended", "limit-ended"),
    ("power", "The power gate is closed: no budget", "gate-closed"),
    ("power", "the ledger cannot be written", "power-notice"),
    ("heat", "GPU GPU-1a is ok, was hot: 60 C", "thermal-recovered"),
    ("heat", "GPU GPU-1a is hot, was ok: 90 C", "thermal-changed"),
    ("rca", "GPU 0 slowed: its limit was lowered by the rack's power budget", "gpu-capped"),
    ("rca", "GPU 0 slowed: it is throttled by heat", "gpu-slowed"),
    ("job", "not moved: to n2: no room", "migration-aborted"),
    ("job", "second copy draining: on n2", "replacement-advanced"),
    ("unknown", "", "other"),
]


def stored(document):
    return msgspec.json.decode(json.dumps(document), type=Event)


@pytest.mark.parametrize(("kind", "reason", "code"), OLD_EVENTS)
def test_stored_event_of_an_older_agent_gets_its_code(kind, reason, code):
    old = {"id": 1, "at": "", "unix_seconds": 1, "kind": kind, "subject": kind, "reason": reason}

    assert event_code(old) == merge({"n1": [stored(old)]})[0]["code"] == code


def test_reworded_rack_change_merges_with_that_of_an_older_agent():
    lines = []
    deps = SimpleNamespace(
        counts=Counter(), audit=SimpleNamespace(add=lambda kind, **_: None), notify=lines.append
    )
    report_effect(EmergencyChanged(domain_id="rack:r01", cut_ppm=400_000, reason="over"), deps)
    reworded = EventMessage("Throttled by 40%.", lines[0].code, lines[0].rack_change)
    new = ClusterEvents(lambda: 1.0).add("power", "power", reason=reworded)
    old = {key: new[key] for key in ("id", "at", "unix_seconds", "kind", "subject")}

    (row,) = merge({"n1": [stored(new)], "n2": [stored(old | {"reason": OLD_EVENTS[0][1]})]})

    assert (row["code"], row["seen_by"]) == ("throttle-changed", ["n1", "n2"])


def test_code_wins_over_wording_and_an_unknown_code_is_kept():
    event = ClusterEvents(lambda: 1.0).add("job", "train", step="moved", reason="to n2")
    assert (event["code"], type(event["reason"])) == ("migration-completed", str)

    assert event_type(event | {"step": "relocated", "reason": ""}) == "migration"
    assert merge({"n1": [stored(event | {"code": "newer"})]})[0]["code"] == "newer"
    assert cause_code({"code": "newer", "evidence": "by an efficiency policy"}) == "newer"


@pytest.mark.parametrize("flag", [None, False, True])
def test_own_limit_flag_survives_the_wire(flag):
    job = ListedJob(
        job="01jd0000000000000000000000", epoch=1, phase="running", state="running", name="a",
        user="a", priority=1, gpu_count=1, submitted_unix_seconds=1, started_unix_seconds=1,
        ended_unix_seconds=None, why="", has_own_limit=flag,
    )  # fmt: skip

    assert decode_job_list(encode_job_list([job], 0)) == ([job], 0)


def test_missing_library_is_recognized_by_its_code():
    absence = Absence(what="limits:gpu", reason="reworded", code="nvml-missing")
    reply = RangesListed(ranges=(), absent=(absence,))

    assert decode_reply(encode_reply(reply)).absent[0].code == "nvml-missing"


@given(
    st.sampled_from(OLD_EVENTS),
    st.integers(0, 60),
    st.text(max_size=5),
    st.sampled_from([None, 1, [], "alive"]),
)
def test_decoder_gives_a_known_code_for_any_text(example, length, suffix, after):
    kind, reason, _ = example

    assert EventCode(event_code({"kind": kind, "reason": reason[:length] + suffix, "after": after}))
