"""Tests the JSON behind `cluster status`, which an agent builds from what it knows
about its peers.
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeName, RackId
from cluster.base.members import MemberState
from cluster.status.model import NodeState, RackBudgetSummary, RackState, Total
from esnode.federation.status.document import (
    RemoteView,
    ReportedNodeState,
    count_versions,
    disagreements,
)
from esnode.federation.status.rows import rack_state
from esnode.federation.status.warnings import ClusterFaults
from esnode.power.report.status import BudgetConsumers
from tests.support.builders.cluster_known import (
    OWN,
    R01,
    R02,
    STATE,
    codes,
    describe_cluster,
    describe_one_rack,
    known,
    member,
    node_id,
    texts,
)
from tests.support.builders.identities import DAY, NOW


def test_healthy_cluster_has_correct_totals_and_no_warnings() -> None:
    reported = {2: ReportedNodeState(state=STATE, age_seconds=0.5)}

    document = describe_cluster(known(member(2), reported=reported))

    assert document["schema"] == "esnode.cluster_status/1"
    assert document["generated_at"] == "2027-01-15T08:00:00Z"
    cluster = document["cluster"]
    assert cluster["state"] == "healthy"
    assert cluster["nodes"]["total"] == 2
    assert cluster["versions"] == {"0.13.0": 2}
    assert cluster["power"]["draw_watts"] == {
        "value": 1600.0,
        "age_seconds": 1.5,
        "source": "nodes",
        "estimated": False,
    }
    # Older agents do not report these.
    unknown = dict.fromkeys(("free", "in_use", "reserved", "closed"))
    assert cluster["gpus"] == {"total": 16, "busy": 6, "idle": 10, "unhealthy": 0, **unknown}
    assert document["warnings"] == []


def test_unreported_values_are_null() -> None:
    document = describe_cluster(replace(known(member(2)), own_state=NodeState(agent_version="")))

    nodes = {node["name"]: node for node in document["nodes"]}
    for quantity in (
        nodes["n2"]["power"]["draw_watts"],
        nodes["n1"]["power"]["draw_watts"],
        document["racks"][0]["power"]["draw_watts"],
        document["cluster"]["power"]["draw_watts"],
    ):
        assert quantity["value"] is None
    assert document["cluster"]["gpus"]["total"] is None
    assert document["cluster"]["jobs"]["running"] is None


def test_partial_sum_is_an_estimate_with_its_node_count() -> None:
    document = describe_cluster(known(member(2), member(3, MemberState.FAILED)))

    draw = document["racks"][0]["power"]["draw_watts"]
    assert draw["value"] == 800.0
    assert draw["estimated"]
    assert draw["source"] == "nodes 1/3"


@pytest.mark.parametrize(
    ("status", "code"),
    [
        pytest.param(MemberState.SUSPECT, "node-suspect", id="suspect"),
        pytest.param(MemberState.FAILED, "node-failed", id="failed"),
        pytest.param(MemberState.DEGRADED, "node-degraded", id="degraded"),
    ],
)
def test_unhealthy_node_degrades_the_cluster_and_is_named(status: MemberState, code: str) -> None:
    document = describe_cluster(known(member(2), member(3), member(4, status)))

    assert document["cluster"]["state"] == "degraded"
    assert code in codes(document)


@pytest.mark.parametrize("status", [MemberState.LEFT, MemberState.REMOVED])
def test_gracefully_departed_node_is_no_warning_and_not_in_the_total(
    status: MemberState,
) -> None:
    document = describe_cluster(known(member(2), member(3, status)))

    assert document["cluster"]["state"] == "healthy"
    assert document["cluster"]["nodes"]["total"] == 2
    assert document["cluster"]["nodes"][str(status)] == 1


def test_minority_side_of_a_partition_reports_isolation() -> None:
    gone = [member(number, MemberState.FAILED) for number in range(3, 7)]

    document = describe_cluster(known(member(2), *gone))

    assert document["cluster"]["state"] == "isolated"


def test_a_rack_without_a_reachable_node_is_dark() -> None:
    document = describe_cluster(known(member(2), member(3, MemberState.FAILED, R02)))

    racks = {rack["id"]: rack for rack in document["racks"]}
    assert racks["r02"]["state"] == "dark"
    assert "rack-dark" in codes(document)


def test_unresponsive_rack_is_shown_from_its_gossiped_summary() -> None:
    summary = RackState(
        rack=R02,
        power_draw_watts=Total(value=5000.0, known_count=1, age_seconds=1.0),
        gpu_count=8,
        versions=(("0.1.0", 1),),
    )
    seen = replace(
        known(member(2), member(3, rack=R02)), summaries={R02: (node_id(3), summary, 4.0)}
    )

    document = describe_cluster(seen)

    rack = {one["id"]: one for one in document["racks"]}["r02"]
    assert rack["source"] == "summary"
    assert rack["speaker"] == "n3"
    assert rack["power"]["draw_watts"]["value"] == 5000.0
    assert rack["power"]["draw_watts"]["age_seconds"] == 5.0
    assert document["cluster"]["versions"] == {"0.1.0": 1, "0.13.0": 1}


def test_newer_gossiped_summary_replaces_stale_rack_detail() -> None:
    summary = RackState(rack=R02, power_draw_watts=Total(value=650.0, known_count=1))
    before = known(
        member(2, rack=R02), reported={2: ReportedNodeState(state=STATE, age_seconds=900.0)}
    )
    seen = replace(before, summaries={R02: (node_id(2), summary, 4.0)})

    document = describe_cluster(seen)

    rack = document["racks"][1]
    assert rack["source"] == "summary"
    assert rack["power"]["draw_watts"]["value"] == 650.0
    assert rack["age_seconds"] == 4.0


def test_headroom_is_known_only_when_every_node_reports() -> None:
    summary = RackState(
        rack=R02,
        power_draw_watts=Total(value=5000.0, known_count=1),
        power=RackBudgetSummary(budget_watts=9000.0),
    )
    whole = replace(known(member(3, rack=R02)), summaries={R02: (node_id(3), summary, 0.0)})
    part = replace(
        known(member(3, rack=R02), member(4, rack=R02)),
        summaries={R02: (node_id(3), summary, 0.0)},
    )

    headrooms = [
        {one["id"]: one for one in describe_cluster(seen)["racks"]}["r02"]["power"][
            "headroom_watts"
        ]["value"]
        for seen in (whole, part)
    ]

    assert headrooms == [4000.0, None]


@pytest.mark.parametrize(
    ("slots", "headroom"),
    [
        pytest.param(
            BudgetConsumers(holders=frozenset({node_id(3)})), None, id="it stands in a slot"
        ),
        pytest.param(BudgetConsumers(), 8200.0, id="it was retired"),
        pytest.param(BudgetConsumers(unmetered_watts=400), 7800.0, id="a switch draws as well"),
    ],
)
def test_departed_node_counts_against_the_budget_until_retired(
    slots: BudgetConsumers, headroom: float | None
) -> None:
    seen = replace(
        known(member(3, MemberState.LEFT)),
        power=RackBudgetSummary(budget_watts=9000.0),
        slots={R01: slots},
    )

    document = describe_cluster(seen)

    for power in (document["cluster"]["power"], document["racks"][0]["power"]):
        assert power["headroom_watts"]["value"] == headroom
        assert power["draw_watts"]["estimated"] == (headroom is None)


def test_forgotten_node_that_holds_a_slot_makes_headroom_unknown() -> None:
    seen = replace(
        known(),
        power=RackBudgetSummary(budget_watts=9000.0),
        slots={R01: BudgetConsumers(holders=frozenset({node_id(3)}))},
    )

    power = describe_cluster(seen)["racks"][0]["power"]

    assert power["headroom_watts"]["value"] is None
    assert power["draw_watts"]["source"] == "nodes 1/2"


def test_a_rack_whose_budget_is_not_held_is_degraded() -> None:
    seen = replace(known(member(2)), power=RackBudgetSummary(budget_watts=9000.0, grade="C"))

    assert describe_cluster(seen)["racks"][0]["state"] == "degraded"


@pytest.mark.parametrize(
    ("seconds", "severity", "says"),
    [
        pytest.param(2.0, "warning", "its agent is stopped or restarting", id="just now"),
        pytest.param(
            90.0, "critical", "power it off and run `esnode cluster recover ", id="for long"
        ),
    ],
)
def test_just_stopped_agent_is_a_warning_not_critical(
    seconds: float, severity: str, says: str
) -> None:
    gone = replace(member(3, MemberState.FAILED), status_age_seconds=seconds)

    warnings = describe_cluster(known(member(2), gone))["warnings"]

    warning = next(one for one in warnings if one["code"] == "node-failed")
    assert warning["severity"] == severity
    assert says in warning["text"]


def test_differing_member_views_are_reported() -> None:
    views = [
        RemoteView(
            node_id=node_id(2),
            name="n2",
            digest=0xABCDEF,
            is_same=True,
            status_counts={"suspect": 1, "alive": 1},
            disagreements=disagreements(
                {node_id(3): "suspect", OWN.node_id: "alive", node_id(9): "failed"},
                {node_id(3): "alive", OWN.node_id: "alive"},
            ),
            age_seconds=0.5,
        ),
        RemoteView(node_id=node_id(3), name="n3", age_seconds=0.5),
        RemoteView(node_id=node_id(4), name="n4"),
    ]

    document = describe_cluster(known(member(2), member(3)), views)

    assert document["cluster"]["view"]["agreeing"] == 2
    assert document["cluster"]["view"]["asked"] == 3
    assert document["views"][0]["disagreements"] == [
        {"subject": "n3", "state": "suspect", "here": "alive"}
    ]
    assert [one["asked"] for one in document["views"]] == [True, True, False]
    assert [one["answered"] for one in document["views"]] == [True, False, False]


def test_expiring_certificate_gives_an_early_warning() -> None:
    late = float(NOW + 720 * DAY)
    seen = replace(
        known(member(2)),
        now_unix_seconds=late,
        faults=ClusterFaults(shared_names={}, now_unix_seconds=late),
    )

    document = describe_cluster(seen)

    assert "certificate-ending" in codes(document)
    own = next(node for node in document["nodes"] if node["is_asked"])
    assert own["certificate"]["validity"] == "ending"
    assert document["cluster"]["state"] == "degraded"


def test_versions_are_listed_in_the_order_of_their_releases() -> None:
    state = known().own_state
    rows = [
        SimpleNamespace(rack="r01", state=replace(state, agent_version=version))
        for version in ("0.10.0", "0.9.0", "0.10.0")
    ]

    assert list(count_versions(rows, ()).items()) == [("0.9.0", 1), ("0.10.0", 2)]


def test_expiry_without_an_issuer_is_no_warning() -> None:
    seen = known()
    late = seen.now_unix_seconds + 800 * 86_400
    faults = ClusterFaults(shared_names={}, now_unix_seconds=late, is_expiry_enforced=False)

    document = describe_cluster(replace(seen, faults=faults))

    assert "certificate-ended" not in codes(document)


@pytest.mark.parametrize(
    ("flaps_ratio", "text"),
    [
        pytest.param(0.0, "intermittently reachable: missed recent probes", id="silent-now"),
        pytest.param(
            9.2,
            "flapping: flap score 9 (each recent outage and each restart adds 1); check for a "
            "crash loop, a bad link or a cloned disk",
            id="restarts",
        ),
    ],
)
def test_degraded_node_warning_states_its_cause(flaps_ratio: float, text: str) -> None:
    unwell = replace(member(4, MemberState.DEGRADED), flaps_ratio=flaps_ratio)

    assert text in texts(describe_cluster(known(member(2), unwell)))


def test_two_live_machines_of_one_name_are_a_conflict() -> None:
    twin = replace(member(9), name=OWN.name)
    seen = replace(
        known(member(2), twin),
        faults=ClusterFaults(
            shared_names={OWN.name: (OWN.node_id, twin.node_id)}, now_unix_seconds=float(NOW)
        ),
    )

    document = describe_cluster(seen)

    assert "name-conflict" in codes(document)
    assert any("rejoin with another --name" in text for text in texts(document))


def test_a_forgotten_key_is_not_shown_once_it_is_gone() -> None:
    seen = known(member(2), member(3, MemberState.FAILED))
    forgotten = frozenset({(NodeName("n3"), node_id(3)), (NodeName("n2"), node_id(2))})
    seen = replace(seen, view=replace(seen.view, forgotten=forgotten))

    document = describe_cluster(seen)

    assert [node["name"] for node in document["nodes"]] == ["n1", "n2"]


def test_one_rack_has_its_own_nodes_and_warnings() -> None:
    seen = known(member(2), member(3, MemberState.FAILED, R02), member(4, rack=R02))

    document = describe_one_rack(seen, R02)

    assert document is not None
    assert [node["name"] for node in document["nodes"]] == ["n3", "n4"]
    assert codes(document) == ["node-failed"]
    assert describe_one_rack(seen, RackId("r99")) is None


def test_large_version_skew_gives_a_warning() -> None:
    reported = {2: ReportedNodeState(state=replace(STATE, agent_version="0.5.1"), age_seconds=0.1)}

    assert "version-skew" in codes(describe_cluster(known(member(2), reported=reported)))


def test_live_peer_without_state_reports_is_stale() -> None:
    reported = {2: ReportedNodeState(state=STATE, age_seconds=25.0)}

    assert "node-stale" in codes(describe_cluster(known(member(2), reported=reported)))


def test_duplicate_node_key_gives_a_warning() -> None:
    faults = ClusterFaults(shared_names={}, is_contested=True, now_unix_seconds=float(NOW))

    document = describe_cluster(replace(known(member(2)), faults=faults))

    assert "key-contested" in codes(document)
    assert document["cluster"]["state"] == "degraded"


@pytest.mark.parametrize(
    ("has_answer", "state"), [pytest.param(False, "degraded"), pytest.param(True, "healthy")]
)
def test_lost_records_are_a_warning_until_a_member_answers(has_answer: bool, state: str) -> None:
    faults = ClusterFaults(
        shared_names={},
        losses=("operator.log: 99 bytes were damaged",),
        has_answer_since_loss=has_answer,
        now_unix_seconds=float(NOW),
    )

    document = describe_cluster(replace(known(member(2)), faults=faults))

    assert "records-lost" in codes(document)
    assert "operator.log: 99 bytes were damaged" in texts(document)
    assert document["cluster"]["state"] == state


@pytest.mark.parametrize(("caps", "state"), [(18_000, "ok"), (19_500, "degraded")])
def test_rack_state_compares_caps_with_the_peak(caps, state):
    rack = RackState(
        rack=R01,
        counts=(("alive", 3),),
        power_draw_watts=Total(value=15_000),
        power_cap_watts=Total(value=caps),
        power=RackBudgetSummary(budget_watts=15_500, peak_watts=19_000, grade="A"),
    )
    assert rack_state(rack) == state
