"""Tests what a holder stores, at which rates it answers, and when it declines or forgets."""

import secrets
import zlib

import pytest

from cluster.base.ids import ClusterId
from esnode.federation.peers import PeerRequestFailed
from esnode.insights.accounting.copies import folder
from esnode.insights.accounting.copies.wire import (
    DAYS_MAX,
    PART_BYTES_MAX,
    USAGE_COPY,
    CopyUpdate,
    DayPart,
    pack_day,
    unpack_day,
)
from esnode.insights.accounting.store import UsageStore
from esnode.insights.accounting.usage import (
    HOURS_MAX,
    Bucket,
    Consumer,
    HourUsage,
    Loss,
    NodeCost,
    NodeEnergy,
    Rates,
    Usage,
)
from tests.support.harness.control.usage import HOUR
from tests.support.harness.control.usage_cluster import COPIED_UNTIL

DAY = HOUR // 24
FILE = "f" * 32
PRICE, CURRENCY = "energy_price_per_kilowatt_hour", "energy_price_currency"


def copies_on(node):
    return sorted((node.node.folder / folder.FOLDER_NAME).glob("*"))


async def copied_report(holder, source, **query):
    await source.sender.finish()
    source.fail()
    report = await holder.report(**query)
    source.fail(is_live=True)
    return report


@pytest.fixture
def holder(cluster):
    return cluster.add("holder", jobs=0)


async def test_changed_day_replaces_its_copy_and_no_other_day_is_sent(cluster, holder):
    source = cluster.add("source", jobs=2, hours=72)
    await source.sender.finish()
    named = Consumer("slurm", "5_1", "train", "ada")
    store = UsageStore(source.node.folder)
    store.add({}, b"", renamed={("slurm", "1"): named}, accounts={("slurm", "5_1"): "vision"})
    report = await copied_report(holder, source, by="account")
    assert {row["name"]: row["gpu_hours"] for row in report["rows"]} == {"": 72, "vision": 72}

    cluster.requests.clear()
    store.add({Bucket(HOUR + 30, named, "USD"): Usage(3600)}, b"")
    report = await copied_report(holder, source)

    assert {row["name"]: row["gpu_hours"] for row in report["rows"]} == {"job0": 72, "train": 73}
    assert cluster.requests == [("source", "holder", USAGE_COPY.kind)]


async def test_only_changed_hours_are_sent_unless_the_holder_lacks_the_rest(cluster, holder):
    source = cluster.add("source", hours=10)
    await source.sender.finish()
    (path,) = copies_on(holder)
    outdated = path.read_bytes()
    hours_sent = []

    async def answer(peer, update):
        hours_sent.append(len(list(unpack_day(DAY, update.part.data))))
        return await holder.holder.answer_update(peer, update)

    holder.handlers[USAGE_COPY] = answer
    for hour, total in ((HOUR, 11), (HOUR + 9, 12)):
        bucket = Bucket(hour, Consumer("slurm", "0", "job0", "user0"), "USD")
        UsageStore(source.node.folder).add({bucket: Usage(3600)}, b"")
        assert (await copied_report(holder, source))["total"]["gpu_hours"] == total
        path.write_bytes(outdated)

    assert hours_sent == [1, 1, 10]


async def test_day_that_exceeds_a_request_arrives_in_parts(cluster, holder):
    source = cluster.add("source", jobs=0)
    jobs = (Consumer("slurm", secrets.token_hex(50)) for _ in range(2500))
    rows = {Bucket(HOUR, job, "USD"): Usage(3600) for job in jobs}
    UsageStore(source.node.folder).add(rows, b"")

    assert (await copied_report(holder, source))["total"]["gpu_hours"] == 2500
    assert len(cluster.requests) > 3


async def test_largest_request_fits(cluster, holder):
    versions = dict.fromkeys(range(10**6 - DAYS_MAX, 10**6), 2**62)
    part = DayPart(10**6 - 1, 0, bytes(PART_BYTES_MAX), is_last=False)
    update = CopyUpdate(FILE, versions, 1e10, Rates(), [Loss("x" * 200, 0, 1e10)] * 5, part)

    assert (await USAGE_COPY.ask(cluster.add("source"), holder.peer.node_id, update)).wanted_day


@pytest.mark.parametrize(
    ("own", "of_cluster", "expected"),
    [
        (Rates(0.5, "EUR"), {PRICE: 9.0}, (0.5, None, "EUR")),
        (Rates(0.5, "USD"), {"gpu_price_per_hour": 2.0}, (0.5, 2, "USD")),
        (Rates(0.5, "EUR"), {"gpu_price_per_hour": 2.0}, (0.5, None, "EUR")),
        (Rates(None, "USD"), {PRICE: 0.25, CURRENCY: "CHF"}, (0.25, None, "CHF")),
        (Rates(None, "USD"), {}, (None, None, None)),
    ],
)
async def test_copy_has_its_nodes_rates_or_else_the_clusters(
    cluster, holder, own, of_cluster, expected
):
    source = cluster.add("source")
    source.node.configured, holder.node.configured = own, Rates(7.0, "JPY", gpu_price=7.0)
    cluster.rates = of_cluster

    total = (await copied_report(holder, source))["total"]

    assert (total["cost"], total["charge"], total["currency"]) == expected


async def test_copy_keeps_the_cost_of_the_whole_node(cluster, holder):
    source = cluster.add("source", price=0.5)
    energy, costs = {HOUR: NodeEnergy(3 * 3.6e6)}, {(HOUR, "USD"): NodeCost(3.6e6, 0.1)}
    UsageStore(source.node.folder).add({}, b"", node_energy=energy, node_costs=costs)

    (copy,) = (await copied_report(holder, source))["copies"]

    assert (copy["node_kilowatt_hours"], copy["node_cost"]) == (3, 0.1 + 2 * 0.5)


async def test_copy_drops_the_days_that_its_node_has_dropped(cluster, holder):
    source = cluster.add("source", hours=HOURS_MAX)
    await source.sender.finish()
    later = {Bucket(HOUR + HOURS_MAX + at, Consumer("idle"), ""): Usage(3600) for at in range(40)}
    UsageStore(source.node.folder).add(later, b"")

    assert (await copied_report(holder, source))["total"]["gpu_hours"] == HOURS_MAX


async def test_copy_expires_by_the_holders_hours_and_not_by_its_clock(cluster, holder, monkeypatch):
    monkeypatch.setattr(folder, "HOURS_MAX", 3)
    await cluster.add("source").sender.finish()
    for seconds in (3600, 3700, 10**9, 7200):
        holder.copies.age(COPIED_UNTIL + seconds, ())
    assert copies_on(holder)

    holder.copies.age(COPIED_UNTIL + 3 * 3600, ())

    assert not copies_on(holder)


@pytest.mark.parametrize("damage", [b"", bytes(4096), None])
async def test_lost_copy_is_sent_again(cluster, holder, damage):
    source = cluster.add("source", hours=48)
    await source.sender.finish()
    (path,) = copies_on(holder)
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    path.unlink() if damage is None else path.write_bytes(damage)

    assert (await copied_report(holder, source))["total"]["gpu_hours"] == 48
    assert copies_on(holder) == [path]


async def test_holder_in_another_cluster_shows_no_copy(cluster, holder):
    await cluster.add("source").sender.finish()
    del cluster.members["source"]
    holder.cluster = ClusterId(b"x" * 16)

    assert (await holder.report())["rows"] == []


async def test_partial_copy_counts_but_is_not_called_complete(cluster, holder):
    source = cluster.add("source")
    packed = pack_day([HourUsage(HOUR, Consumer("idle"), "", "", Usage(3600))])
    update = CopyUpdate(FILE, {DAY - 1: 1, DAY: 1}, COPIED_UNTIL, Rates())
    update.part = DayPart(DAY, 0, packed, is_last=True)
    assert (await USAGE_COPY.ask(source, holder.peer.node_id, update)).wanted_day == DAY - 1
    cluster.remove("source")

    report = await holder.report()

    assert (report["total"]["gpu_hours"], [*report["unreachable"]]) == (1, ["source"])
    assert report["copies"][0]["error"] == "its copy lacks some days"


@pytest.mark.parametrize(
    "change",
    [
        {"file": "../usage"},
        {"versions": {}},
        {"part": DayPart(DAY + 1, 0, pack_day([]), is_last=True)},
        {"part": DayPart(DAY, 0, b"text", is_last=True)},
        {"part": DayPart(DAY, 0, pack_day([])[:-2], is_last=True)},
        {"part": DayPart(DAY, 0, zlib.compress(b"[1]"), is_last=True)},
        {"part": DayPart(DAY, 0, zlib.compress(b'["energy", 0, 1, 1]'), is_last=True)},
    ],
)
async def test_bad_update_is_refused_and_changes_nothing(cluster, holder, change):
    source = cluster.add("source")
    await source.sender.finish()
    (path,) = copies_on(holder)
    before = path.read_bytes()
    file = UsageStore(source.node.folder).days().file
    fields = {"file": file, "versions": {DAY: 99}, "stored_until": 0, "rates": Rates()}

    with pytest.raises(PeerRequestFailed):
        await USAGE_COPY.ask(source, holder.peer.node_id, CopyUpdate(**fields | change))

    assert (copies_on(holder), path.read_bytes()) == ([path], before)
