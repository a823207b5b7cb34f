"""To answer `cluster status`, an agent queries its peers, which may be slow, silent or wrong."""

from dataclasses import replace

import pytest
import trio
import trio.testing

from cluster.base.ids import NodeName, RackId
from cluster.base.members import MemberState
from cluster.status.report import NodeReport, encode_report
from esnode.federation.rack_reader import DETAIL_SECONDS
from esnode.federation.stats import state_ages
from esnode.federation.view import VIEWS_SECONDS, ClusterView
from tests.support.builders.asked_host import AskedHost, place, report
from tests.support.builders.cluster_known import R01, R02, known, member, node_id

R03 = RackId("r03")


async def draws(view: ClusterView) -> dict[str, float | None]:
    document = await view.document()
    return {one["name"]: one["power"]["draw_watts"]["value"] for one in document["nodes"]}


async def test_member_reports_about_other_racks_are_ignored() -> None:
    lies = [report(2, 700.0), report(3, 1.0), report(4, 1.0)]
    host = AskedHost(
        member(2, rack=R02),
        member(3, rack=R03),
        member(4),
        answers={"10.0.0.2:7947": lies, "10.0.0.3:7947": []},
    )

    seen = await draws(ClusterView(host.cluster_service))

    assert seen == {"n1": 800.0, "n2": 700.0, "n3": None, "n4": None}


async def test_concurrent_viewers_share_one_timeout_per_silent_rack(
    autojump_clock: trio.testing.MockClock,
) -> None:
    host = AskedHost(member(2, rack=R02), answers={})
    view = ClusterView(host.cluster_service)
    began = trio.current_time()

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(view.document)

    assert trio.current_time() - began == pytest.approx(DETAIL_SECONDS)
    assert len(host.asked) == 1


async def test_view_cache_lifetime_grows_with_cluster_size(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esnode.federation.view.REPORTS_PER_SECOND_MAX", 1)
    host = AskedHost(member(2), member(3), answers={"10.0.0.2:7947": [], "10.0.0.3:7947": []})
    view = ClusterView(host.cluster_service)

    for _ in range(18):  # each of three members reports on three, so one round takes nine seconds
        await view.document(is_everybody_asked=True)
        await trio.sleep(1.0)

    assert sorted(host.asked) == ["10.0.0.2:7947"] * 2 + ["10.0.0.3:7947"] * 2


def view_of(number: int, digest: int = 0xABCDEF, **others: str) -> list[bytes]:
    own = NodeReport(node_id=node_id(number), status="alive", view_digest=digest)
    rest = [NodeReport(node_id=node_id(int(one[1:])), status=is_) for one, is_ in others.items()]
    return [encode_report(one) for one in (own, *rest)]


async def test_unqueried_member_is_asked_next_time_and_not_marked_silent(
    autojump_clock: trio.testing.MockClock,
) -> None:
    numbers = range(2, 82)
    host = AskedHost(
        *(member(number) for number in numbers),
        answers={place(number): view_of(number) if number != 5 else None for number in numbers},
    )
    host.answer_seconds = 0.6  # 16 members are asked at once, so one view has time for two batches
    view = ClusterView(host.cluster_service)
    seen: list[tuple[int, int, int]] = []

    for _ in range(4):
        began = trio.current_time()
        document = await view.document(is_everybody_asked=True)
        assert trio.current_time() - began <= VIEWS_SECONDS + 0.1
        views = document["views"]
        answered = sum(one["answered"] for one in views)
        silent = [one["name"] for one in views if one["asked"] and not one["answered"]]
        assert silent in ([], ["n5"])
        seen.append((document["cluster"]["view"]["agreeing"], answered, len(views)))
        await trio.sleep(1.1)

    assert seen[0][1] < 40
    assert seen[-1] == (80, 79, 80)


async def test_peer_view_is_compared_with_the_local_view_of_that_time(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esnode.federation.view.REPORTS_PER_SECOND_MAX", 1)
    host = AskedHost(
        member(2), member(3), answers={place(2): view_of(2, n3="alive"), place(3): view_of(3)}
    )
    view = ClusterView(host.cluster_service)
    await view.document(is_everybody_asked=True)

    later = known(member(2), member(3, MemberState.SUSPECT))
    gossip = replace(later.view.gossip, digest=7)
    host.seen = replace(later, view=replace(later.view, gossip=gossip))
    await trio.sleep(5.0)
    document = await view.document(is_everybody_asked=True)

    assert len(host.asked) == 2
    assert document["cluster"]["view"]["agreeing"] == 3
    assert [one["age_seconds"] for one in document["views"]] == [5.0, 5.0]
    assert [one["disagreements"] for one in document["views"]] == [[], []]


async def test_oversized_response_is_limited_to_known_members() -> None:
    host = AskedHost(
        member(2, rack=R02), answers={"10.0.0.2:7947": [report(9, 1.0)] * 50 + [report(2, 5.0)]}
    )

    seen = await draws(ClusterView(host.cluster_service))

    assert seen == {"n1": 800.0, "n2": None}


async def test_rack_power_comes_only_from_its_own_nodes() -> None:
    host = AskedHost(
        member(2, rack=R02), member(3, rack=R03), answers={"10.0.0.2:7947": [report(2, 700.0)]}
    )
    view = ClusterView(host.cluster_service)

    described = [await view.power_document(rack) for rack in ("r01", "r02", "r09")]

    assert [one and one["is_answered"] for one in described] == [True, True, None]
    assert [one and one["is_governed"] for one in described] == [False, False, None]


def test_reimaged_rack_peer_has_one_series() -> None:
    old = replace(member(2), state_age_seconds=900.0)
    new = replace(member(3), name=NodeName("n2"), state_age_seconds=0.5)
    gossip = known(old, new, member(4), member(5, rack=R02)).view.gossip

    assert state_ages(member for member in gossip.members if member.rack == R01) == (
        (("n2",), 0.5),
        (("n4",), None),
    )


@pytest.mark.parametrize(
    ("facts", "code", "cause"),
    [
        ({"is_accepted": False}, "not-admitted", "a seed is running"),
        ({"is_accepted": False, "is_own_seed": True}, "not-admitted", "its own address"),
        ({"address_error": "gpu-01 is not found"}, "address-differs", "not found"),
        ({"bind_host": "gpu-01", "address": "127.0.1.1:7947"}, "address-differs", "loopback"),
    ],
)
async def test_node_that_cannot_join_gets_a_warning_with_the_cause(facts, code, cause):
    host = AskedHost(answers={})
    vars(host).update(facts)

    document = await ClusterView(host.cluster_service).document()

    (warning,) = (warning for warning in document["warnings"] if warning["code"] == code)
    assert warning["severity"] in ("warning", "critical")
    assert cause in warning["text"]


async def test_restarted_agent_says_that_its_list_of_members_is_incomplete():
    host = AskedHost(answers={})
    host.is_discovering = lambda now: True

    document = await ClusterView(host.cluster_service).document()

    (warning,) = (one for one in document["warnings"] if one["code"] == "discovering")
    assert warning["severity"] == "info"  # scripts may run `cluster status` right after a start
