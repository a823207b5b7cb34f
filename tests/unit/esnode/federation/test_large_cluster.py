"""In a cluster of 100 racks, a status query asks as few nodes as it can.

It relies on a rack's gossiped summary only if that is recent and shows no problem.
"""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from cluster.base.members import MemberState
from cluster.gossip.messages import NEVER
from cluster.gossip.view import RackView
from cluster.power.ledger.commands import GenesisCommand, Slot
from cluster.power.ledger.domain_config import read_domain_configs
from cluster.power.units import SHARES_TOTAL
from cluster.status.all_clear import AllClear, ClearDomain
from cluster.status.summary import ObservedNode, summarise
from cluster.status.wire import encode_rack_state
from esnode.agent.api.large_documents import SharedDocument
from esnode.cli.cluster.screen import StatusOptions, render
from esnode.federation.all_clear import all_clear_of
from esnode.federation.view import ClusterView
from tests.support.builders.asked_host import AskedHost, place, report
from tests.support.builders.cluster_known import STATE, member, node_id
from tests.support.builders.identities import NOW
from tests.support.builders.power_documents import Log

NUMBERS = range(100, 200)
NODE = ObservedNode(status="alive", state=STATE, age_seconds=0.5)
LOG = Log()
LOG.say(
    GenesisCommand(
        domain_id="row:a",
        budget_watts=9000,
        margin_ppm=0,
        slots=tuple(Slot(name=f"r{n}/u1", floor_watts=900, node_id=node_id(n)) for n in (100, 101)),
        shares=((node_id(100), SHARES_TOTAL - 1), (node_id(101), 1)),
    )
)
ROW = read_domain_configs(LOG.records)["row:a"]
CLEAR_ROW = ClearDomain(domain_id="row:a", sequence=ROW.version.sequence, grade="A", caps_watts=80)


@pytest.fixture(autouse=True)
def wall_clock(monkeypatch):
    monkeypatch.setattr("esnode.federation.view.unix_seconds", lambda: float(NOW))


def publish(host, number, *domains, age=1.0, is_quiet=True, is_frozen=False):
    clear = AllClear(is_quiet=is_quiet, is_frozen=is_frozen, domains=domains)
    payload = encode_rack_state(replace(summarise(f"r{number}", [NODE]), all_clear=clear))
    view = RackView(speaker=node_id(number), version=NEVER, payload=payload, age_seconds=age)
    host.seen.view.gossip.racks[f"r{number}"] = view


def large_host(*others):
    members = (member(number, rack=f"r{number}") for number in NUMBERS)
    host = AskedHost(*members, *others, answers={place(n): [report(n, 800.0)] for n in NUMBERS})
    host.peer.roster.identity_of = lambda _: None
    host.members = SimpleNamespace(racks_count=len(NUMBERS))
    for number in NUMBERS:
        publish(host, number)
    return host


async def test_slow_full_read_asks_every_rack_and_finds_nothing_stale(autojump_clock):
    host = large_host()
    host.answer_seconds = 1.4

    document = await ClusterView(host.cluster_service).document()

    assert [one["power"]["draw_watts"]["value"] for one in document["nodes"]] == [800.0] * 101
    assert max(one["age_seconds"] for one in document["racks"]) == 0.5
    assert document["warnings"] == []


@pytest.mark.parametrize("read", [ClusterView.power_document, ClusterView.rack_document])
async def test_reading_one_rack_asks_one_rack(read):
    host = large_host()

    assert await read(ClusterView(host.cluster_service), "r150")
    assert host.asked == [place(150)]


async def test_rack_is_asked_unless_its_summary_is_a_current_all_clear():
    host = large_host(member(2, MemberState.FAILED, "r104"), member(250, rack="r105"))
    del host.seen.view.gossip.racks["r100"]
    publish(host, 101, age=60)
    publish(host, 102, is_quiet=False)
    publish(host, 103, is_frozen=True)

    document = await ClusterView(host.cluster_service).document(detailed=["r106", "n107"])

    assert sorted(host.asked) == list(map(place, range(100, 108)))
    assert len(document["summarized_racks"]) == 92
    assert document["cluster"]["power"]["draw_watts"]["value"] == 101 * 800
    assert document["cluster"]["versions"] == {STATE.agent_version: 101}


@pytest.mark.parametrize(
    "change", [{}, {"sequence": 99}, {"limit_watts": 5}, {"grade": "C"}, {"domain_id": "row:b"}]
)
async def test_row_is_graded_by_summaries_only_if_each_rack_confirms_it(monkeypatch, change):
    monkeypatch.setattr("esnode.federation.view.domain_configs_of", lambda _: {"row:a": ROW})
    host = large_host()
    publish(host, 100, CLEAR_ROW)
    publish(host, 101, replace(CLEAR_ROW, **change))

    (row,) = (await ClusterView(host.cluster_service).document(detailed=()))["domains"]

    expected = ("C", None, 2) if change else ("A", 80, 0)  # the nodes' own reports have no cap
    assert (row["grade"], row["caps_watts"], len(host.asked)) == expected


@pytest.mark.parametrize(
    ("change", "is_quiet"),
    [
        ({"state": replace(STATE, flags=("power_capped",))}, True),
        ({"status": "left"}, True),
        ({"status": "suspect"}, False),
        ({"age_seconds": 30.0}, False),
        ({"state": None}, False),
        ({"state": replace(STATE, flags=("frozen",))}, False),
        ({"state": replace(STATE, flags=("gpu_fault",))}, False),
        ({"state": replace(STATE, omitted_condition_count=1)}, False),
    ],
)
def test_rack_is_quiet_only_with_routine_conditions(change, is_quiet):
    assert all_clear_of([NODE, replace(NODE, **change)], ()).is_quiet == is_quiet


async def test_rack_without_a_summary_is_graded_by_its_nodes(monkeypatch):
    config = replace(ROW, genesis=replace(ROW.genesis, domain_id="rack:r100"))
    monkeypatch.setattr("esnode.federation.view.domain_configs_of", lambda _: {"rack:r100": config})
    host = large_host()
    del host.seen.view.gossip.racks["r100"]

    document = await ClusterView(host.cluster_service).document(detailed=())

    assert document["racks"][1]["power"]["budget_watts"]["value"] == 9000
    assert [one["code"] for one in document["warnings"]] == ["rack-unprotected"]


async def test_service_discovery_asks_each_rack_once(autojump_clock):
    view = ClusterView((host := large_host()).cluster_service)
    first = await view.scrape_targets()
    await trio.sleep(60)

    assert (await view.scrape_targets(), len(first), len(host.asked)) == (first, 101, 100)


async def test_concurrent_requests_share_one_build_and_later_ones_do_not(autojump_clock):
    shared, builds, bodies = SharedDocument(large_host().cluster_service), [], []

    async def build():
        builds.append({"list": list(range(200)), "empty": [], "count": len(builds)})
        await trio.sleep(1)
        return builds[-1]

    async def request():
        bodies.append(json.loads(b"".join(await shared._pieces("key", build))))

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(request)
    await request()

    assert bodies == [builds[0]] * 3 + [builds[1]]


async def test_status_screen_names_failed_nodes_first_and_folds_healthy_racks():
    host = large_host(*(member(n, MemberState.FAILED, f"r{100 + n}") for n in range(10, 40)))

    text = render(await ClusterView(host.cluster_service).document(detailed=()), StatusOptions())

    assert text.index("n[10-39]: is not responding") < text.index("r[01,100-109,140-199]")
    assert len(text.splitlines()) < 30
