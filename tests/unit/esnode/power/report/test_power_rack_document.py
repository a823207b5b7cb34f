"""The JSON of a rack's power status claims only what is known, and never shows an unknown value as
0.
"""

from dataclasses import replace

import pytest

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.state import NO_VERSION
from cluster.power.rows import PendingTransfer
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch, PowerDomainId
from esnode.model.routes.power import NODE_POWER
from esnode.power.measure.settling import ObservedSettleTime
from esnode.power.report.domain.members import slots_of
from esnode.power.report.draw import domain_draw
from esnode.power.report.status import PowerStatus, RowFact
from tests.support.builders.rack_documents import (
    CONFIG,
    FOUNDED,
    HALF,
    KNOWN,
    RACK,
    SHARED,
    VERSION,
    A,
    B,
    document,
    domain_id,
    peer,
    row_of,
    view,
    with_rows,
)


def test_node_section_reports_whole_node_watts() -> None:
    described = document()

    assert described["schema"] == NODE_POWER.schema
    assert described["cap"] == {
        "floor_watts": 1000,
        "lowest_watts": 950,
        "highest_watts": 5000,
        "is_calibrated": None,
        "is_diskless": False,
        "may_raise_limits": False,
        "is_raise_waiting": False,
        "speed_curve": [],
        "needed_floor_watts": None,
        "wanted_watts": 4000,
        "in_force_watts": 3995,
        "bound_watts": 3995,
        "bound_source": "modelled",
        "draw_watts": 2500,
        "draw_source": "dcmi",
        "demand_watts": 3000,
        "reason": "shares of rack:r01",
        "cover_watts": 0,
        "throttle_watts": 0,
        "settle_seconds": 2.0,
        "settle_seen": None,
        "is_settled": True,
        "is_refusing": False,
    }
    assert described["devices"][0]["limit_watts"] is None
    assert described["devices"][0]["draw_watts"] is None


@pytest.mark.parametrize(
    ("at_least_seconds", "alarms"),
    [
        pytest.param(1.9, [], id="soon enough"),
        pytest.param(
            2.4,
            ["power_settle is 2 s, but draw took at least 2.4 s to fall after a cap reduction "
"(99th percentile of 40): set it to 3s"],
            id="too late",
        ),
    ],
)  # fmt: skip
def test_too_short_settle_time_is_reported(at_least_seconds: float, alarms: list[str]) -> None:
    seen = ObservedSettleTime(
        at_least_seconds=at_least_seconds,
        at_most_seconds=at_least_seconds + 0.5,
        lowerings_count=40,
    )

    described = document(replace(KNOWN, settle_seen=seen))

    assert described["alarms"] == alarms
    assert described["cap"]["settle_seen"]["lowerings_count"] == 40


def test_enforced_and_metered_rack_document_is_complete() -> None:
    described = domain_id()

    assert described["grade"] == "A"
    assert described["floors_watts"] == 2800
    assert described["shared_watts"] == SHARED == 6900
    assert described["stranded_watts"] == 0
    assert described["caps_watts"] == 3995 + 4000 + 300 + 500
    assert described["draw_known_count"] == 2
    assert [slot["state"] for slot in described["slots"]] == [
        "enforcing",
        "enforcing",
        "static",
        "empty",
    ]
    assert described["slots"][0]["share_watts"] == 1000 + SHARED // 2


C = NodeId(b"c" * 16)
FEED = PowerDomainId("feed-a:r01")


@pytest.mark.parametrize(
    ("age_seconds", "grade", "outside"),
    [
        pytest.param(0.5, "C", ["gpu-09"], id="heard now"),
        pytest.param(70.0, "A", [], id="not heard for long"),
    ],
)
def test_live_rack_node_without_a_slot_is_listed(
    age_seconds: float, grade: str, outside: list[str]
) -> None:
    peers = {**KNOWN.peer_reports, C: peer("gpu-09", age_seconds=age_seconds)}

    described = domain_id(replace(KNOWN, peer_reports=peers))

    assert (described["grade"], described["outside_nodes"]) == (grade, outside)
    assert described["missing_slots"] == []
    more_watts = described["draw_watts"] - domain_id(KNOWN)["draw_watts"]
    assert more_watts == (int(peers[C].draw_watts or 0) if outside else 0)
    assert ("gpu-09 is not included" in described["grade_reason"]) == bool(outside)


@pytest.mark.parametrize(
    ("report", "more_watts", "is_held"),
    [
        pytest.param({"cap_watts": 480.0}, 0, True, id="within the floor"),
        pytest.param({"cap_watts": 800.0}, 300, False, id="above the floor"),
        pytest.param({"cap_watts": 480.0, "is_unset": True}, 0, False, id="not capped"),
        pytest.param({"cap_watts": 480.0, "age_seconds": 30.0}, 0, False, id="silent"),
        pytest.param({"cap_watts": None}, None, False, id="unknown cap"),
    ],
)
def test_node_without_a_slot_uses_the_floor_of_an_empty_slot(report, more_watts, is_held) -> None:
    peers = {**KNOWN.peer_reports, C: peer("gpu-09", **report)}
    expected_watts = None if more_watts is None else domain_id()["caps_watts"] + more_watts

    described = domain_id(replace(KNOWN, peer_reports=peers))

    assert (described["grade"], described["caps_watts"]) == ("C", expected_watts)
    assert ("is held at 480 W, within the floor" in described["grade_reason"]) == is_held


def test_retired_node_that_still_gossips_gives_grade_c() -> None:
    retired = RetireCommand(
        domain_id=RACK,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(A, B),
        retired=(B,),
        evidence="outlet off",
    )

    described = domain_id(
        replace(KNOWN, domain_configs={RACK: replace(CONFIG, retired=(retired,))})
    )

    assert (described["grade"], described["outside_nodes"]) == ("C", ["gpu-02"])


def test_feed_domain_may_omit_nodes_of_the_rack() -> None:
    peers = {**KNOWN.peer_reports, C: peer("gpu-09")}
    feed = replace(CONFIG, genesis=replace(FOUNDED, domain_id=FEED))
    rows = {(FEED, one): fact for (_, one), fact in KNOWN.rows.items()}

    described = domain_id(
        replace(KNOWN, peer_reports=peers, rows=rows, domain_configs={FEED: feed})
    )

    assert (described["grade"], described["outside_nodes"]) == ("A", [])


def test_stranded_watts_are_unknown_for_rows_of_an_old_epoch() -> None:
    epoch = Epoch(2, 0)
    rows = {
        (RACK, A): RowFact(row=row_of(A, epoch=epoch, shares=SHARES_TOTAL), age_seconds=0.1),
        (RACK, B): RowFact(row=row_of(B), age_seconds=0.5),
    }
    known = replace(KNOWN, rows=rows, view=view(epoch=epoch, members=(A, B)))

    assert domain_id(known)["stranded_watts"] is None


def test_retired_node_strands_no_watts_in_the_next_epoch() -> None:
    epoch = Epoch(2, 0)
    rows = {
        (RACK, A): RowFact(row=row_of(A, epoch=epoch, shares=SHARES_TOTAL), age_seconds=0.1),
        (RACK, B): RowFact(row=row_of(B), age_seconds=0.5),
    }
    known = replace(KNOWN, rows=rows, view=view(epoch=epoch, members=(A,)))

    assert domain_id(known)["stranded_watts"] == 0


def test_modelled_draws_are_grade_b() -> None:
    peers = {A: peer("gpu-01"), B: peer("gpu-02", is_draw_estimated=True)}

    assert domain_id(replace(KNOWN, peer_reports=peers))["grade"] == "B"


@pytest.mark.parametrize(
    ("known", "state", "grade"),
    [
        pytest.param(with_rows(row_of(A)), "missing", "C", id="never heard"),
        pytest.param(
            with_rows(row_of(A), row_of(B, version=NO_VERSION)),
            "missing",
            "C",
            id="not settled yet",
        ),
        pytest.param(
            with_rows(row_of(A), row_of(B, is_refusing=True)), "refusing", "A", id="refusing"
        ),
        pytest.param(with_rows(row_of(A), row_of(B, is_frozen=True)), "closing", "A", id="closing"),
    ],
)
def test_slot_state_reflects_node_facts(known: PowerStatus, state: str, grade: str) -> None:
    described = domain_id(known)

    assert described["slots"][1]["state"] == state
    assert described["grade"] == grade
    assert described["missing_slots"] == (["u02"] if grade == "C" else [])


def test_node_reporting_uncapped_draw_is_not_enforced() -> None:
    peers = {A: peer("gpu-01"), B: peer("gpu-02", is_unset=True)}

    described = domain_id(replace(KNOWN, peer_reports=peers))

    assert (described["grade"], described["missing_slots"]) == ("C", ["u02"])
    assert described["slots"][1]["state"] == "missing"
    assert described["slots"][1]["why"] == "the node reports that its draw is not capped"


@pytest.mark.parametrize(
    ("age_seconds", "state", "grade"),
    [pytest.param(0.5, "unread", "B", id="now"), pytest.param(30.0, "enforcing", "A", id="once")],
)
def test_a_cap_that_cannot_be_read_is_not_claimed_to_be_enforced(
    age_seconds: float, state: str, grade: str
) -> None:
    peers = {**KNOWN.peer_reports, B: peer("gpu-02", cap_watts=None, age_seconds=age_seconds)}

    described = domain_id(replace(KNOWN, peer_reports=peers))

    assert (described["slots"][1]["state"], described["grade"]) == (state, grade)


def test_budget_below_the_floors_leaves_the_rack_unprotected() -> None:
    config = replace(CONFIG, budget_watts=2800, version=replace(VERSION, watts=0))

    described = domain_id(replace(KNOWN, domain_configs={RACK: config}))

    assert described["grade"] == "C"
    assert "below the sum of the slot floors" in described["grade_reason"]


def test_compliant_draws_make_the_bound_source_measured() -> None:
    assert document(replace(KNOWN, is_draw_measured=True))["cap"]["bound_source"] == "measured"


def test_shares_that_moved_between_two_live_reports_are_not_stranded():
    after_giving = RowFact(row=row_of(A, shares=SHARES_TOTAL // 4), age_seconds=0.1)
    known = replace(KNOWN, rows={**KNOWN.rows, (RACK, A): after_giving})

    assert domain_id(known)["stranded_watts"] == 0


def test_silent_nodes_watts_are_stranded() -> None:
    rows = dict(KNOWN.rows)
    rows[(RACK, B)] = RowFact(row=row_of(B), age_seconds=70.0)
    known = replace(
        KNOWN, rows=rows, peer_reports={A: peer("gpu-01"), B: peer("gpu-02", age_seconds=70.0)}
    )

    described = domain_id(known)

    assert described["slots"][1]["state"] == "silent"
    assert described["slots"][1]["cap_watts"] is None
    assert described["caps_watts"] is None
    assert described["stranded_watts"] == SHARED // 2
    assert "not reporting, last known cap assumed" in described["grade_reason"]
    assert described["grade"] == "B"


@pytest.mark.parametrize(
    "sequence", [VERSION.sequence - 1, VERSION.sequence], ids=["earlier", "conflicting"]
)
def test_silent_node_counts_at_the_higher_budget_that_it_last_used(sequence) -> None:
    higher = replace(VERSION, sequence=sequence, watts=SHARED + 1000)
    known = replace(
        KNOWN,
        domain_configs={RACK: replace(CONFIG, budgets=(higher, VERSION))},
        rows={**KNOWN.rows, (RACK, B): RowFact(row=row_of(B, version=higher), age_seconds=70.0)},
        peer_reports={A: peer("gpu-01"), B: peer("gpu-02", age_seconds=70.0)},
    )

    assert domain_id(known)["stranded_watts"] == higher.watts // 2


def test_transfers_between_live_nodes_are_not_stranded() -> None:
    promised = PendingTransfer(to=B, sequence=1, shares=HALF // 2)
    rows = (row_of(A, shares=HALF // 2, promises=(promised,)), row_of(B))

    assert domain_id(with_rows(*rows))["stranded_watts"] == 0


def test_quarantined_node_reports_the_reason() -> None:
    known = replace(KNOWN, view=view(quarantine="it is an old copy"))

    slot = domain_id(known)["slots"][0]

    assert (slot["state"], slot["why"]) == ("quarantined", "it is an old copy")


def test_pending_retirement_lists_awaited_signers() -> None:
    retired = RetireCommand(
        domain_id=RACK,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(A, B),
        retired=(B,),
        evidence="outlet off",
    )
    known = replace(
        KNOWN,
        domain_configs={RACK: replace(CONFIG, retired=(retired,))},
        view=view(is_closing=True, absent=(A,)),
    )

    described = domain_id(known)

    assert described["closing"] == {"rank": 0, "absent": ["gpu-01"]}
    assert described["slots"][1]["state"] == "off"


def test_node_in_no_power_domain_reports_no_cap() -> None:
    described = document(PowerStatus(state="ungoverned", detail="no budget"))

    assert described["currencies"] == []
    assert described["cap"]["in_force_watts"] is None
    assert described["cap"]["draw_watts"] is None
    assert described["cap"]["demand_watts"] is None


def test_slot_member_counts_against_the_budget_until_retired() -> None:
    retired = RetireCommand(
        domain_id=RACK,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(A, B),
        retired=(B,),
        evidence="outlet off",
    )

    before, after = slots_of(CONFIG), slots_of(replace(CONFIG, retired=(retired,)))

    assert (before.holders, after.holders) == ({A, B}, {A})
    assert before.unmetered_watts == 300


@pytest.mark.parametrize(("has_left", "is_known"), [(False, False), (True, True)])
def test_rack_draw_is_unknown_while_a_member_without_a_slot_is_silent(has_left, is_known) -> None:
    silent = replace(KNOWN.peer_reports[B], age_seconds=600.0, has_left=has_left)
    reports = {**KNOWN.peer_reports, NodeId(b"z" * 16): silent}

    assert domain_draw(CONFIG, reports, None, None)["is_complete"] == is_known


def test_rack_draw_matches_the_document_and_is_unknown_with_a_stale_node() -> None:
    reports = dict(KNOWN.peer_reports)
    static_watts = slots_of(CONFIG).unmetered_watts

    assert (
        domain_draw(CONFIG, reports, None, None)["watts"]
        == domain_id()["draw_watts"] + static_watts
    )
    reports[B] = replace(reports[B], age_seconds=60.0)
    assert not domain_draw(CONFIG, reports, None, None)["is_complete"]
    metered = domain_draw(CONFIG, reports, 5000.4, None)
    assert (metered["watts"], metered["source"], metered["is_complete"]) == (
        5000,
        "rack meter",
        True,
    )


@pytest.mark.parametrize(("reported_watts", "total_watts"), [(4500.0, 8795), (3000.0, 7800)])
def test_own_slot_has_the_cap_in_force_and_a_raise_counts_once_reported(
    reported_watts, total_watts
):
    reports = {A: peer("gpu-01", cap_watts=reported_watts), B: peer("gpu-02")}

    power = document(replace(KNOWN, peer_reports=reports))

    (rack,) = power["currencies"]
    assert rack["slots"][0]["cap_watts"] == power["cap"]["in_force_watts"] == 3995
    assert rack["caps_watts"] == total_watts


def test_total_draw_assumes_static_loads_and_is_incomplete_beside_a_silent_node():
    silent = {A: peer("gpu-01"), B: peer("gpu-02", age_seconds=60.0)}
    for known in (KNOWN, replace(KNOWN, peer_reports=silent)):
        served = domain_id(known)["total_draw"]

        assert served["assumed_watts"] == 300
        assert served["is_complete"] == (known is KNOWN)
