"""Tests that a report counts each usage file once, and says what a copy leaves out."""

import shutil

import pytest

from cluster.base.errors import PeerFault
from esnode.insights.accounting import survey
from esnode.insights.accounting.store import FILE_NAME, UsageStore
from esnode.insights.accounting.survey import USAGE
from esnode.insights.accounting.usage import Bucket, Consumer, Loss, Usage
from esnode.views.text.usage import usage_notes, usage_warnings
from tests.support.harness.control.usage import HOUR, START
from tests.support.harness.control.usage_cluster import COPIED_UNTIL

UNTIL = "2027-04-25T08:00:00Z"


@pytest.fixture
async def nodes(cluster):
    """Three nodes with 1, 2 and 4 GPU-hours, each of which holds the others' copies."""
    nodes = [cluster.add(f"n{number}", hours=2**number) for number in range(3)]
    for node in nodes:
        await node.sender.finish()
    return nodes


async def fail(*_):
    raise PeerFault("cannot read the copy")


def use(node, hours):
    bucket = Bucket(HOUR, Consumer("slurm", "0", "job0", "user0"), "USD")
    UsageStore(node.node.folder).add({bucket: Usage(3600 * hours)}, b"")


@pytest.mark.parametrize("by", ["job", "user", "account", "node", "rack", "day"])
async def test_copy_gives_the_rows_that_its_node_gave(nodes, by):
    before = await nodes[0].report(by=by)
    nodes[2].fail()
    after = await nodes[0].report(by=by)

    assert (before["copies"], before["total"]["gpu_hours"]) == ([], 7)
    assert (after["rows"], after["total"]) == (before["rows"], before["total"])


async def test_down_node_is_missing_only_after_its_copy(nodes):
    nodes[2].fail()

    report = await nodes[0].report()

    assert [*usage_warnings(report)] == [
        f"n2 did not answer (down); its usage is missing after {UNTIL}"
    ]
    assert f"The usage of n2 comes from a copy on n0, which is complete up to {UNTIL}." in [
        *usage_notes(report)
    ]
    assert (await nodes[0].report(until=START + 86_400))["unreachable"] == {}


async def test_removed_node_is_a_warning_only_if_it_outlived_its_copy(cluster, nodes):
    gone = nodes[2].peer.node_id.hex()
    cluster.remove("n2")
    assert [*usage_warnings(await nodes[0].report())] == []

    for node in nodes[:2]:
        node.copies.age(COPIED_UNTIL + 3600, {gone})

    (warning,) = usage_warnings(await nodes[0].report())
    assert warning.startswith("n2 kept running after its last copy, and was removed from the")


async def test_newest_copy_counts_even_if_the_clock_went_back(nodes):
    use(nodes[2], 10)
    nodes[2].node.recorder.stored_until -= 7200
    nodes[0].fail()
    await nodes[2].sender.finish()
    nodes[0].fail(is_live=True)
    nodes[2].fail()

    assert (await nodes[0].hours(by="node"))["n2"] == 14


@pytest.mark.parametrize(("failing", "expected"), [(1, 4), (2, None)])
async def test_next_copy_counts_if_a_holder_fails(nodes, monkeypatch, failing, expected):
    for node in nodes[:failing]:
        monkeypatch.setattr(node.holder, "page", fail)
    nodes[2].fail()

    assert (await nodes[0].hours(by="node")).get("n2") == expected
    assert "n2" in (await nodes[0].report())["unreachable"]


async def test_clones_both_count_and_a_silent_one_is_named(nodes):
    shutil.copy(nodes[2].node.folder / FILE_NAME, nodes[1].node.folder)
    await nodes[1].sender.finish()
    # The 2 hours are from the file that the clone has replaced.
    assert await nodes[0].hours(by="node") == {"n0": 1, "n1": 4 + 2, "n2": 4}

    nodes[2].fail()

    assert [*usage_warnings(await nodes[0].report(until=START + 86_400))] == [
        "n2 did not answer (down); its usage is missing"
    ]


def roll_back(node):
    async def answer_as_before(peer, query):
        page = await node.api.answer(peer, query)
        return type(page)(rows=page.rows, currency=page.currency, first_hour=page.first_hour)

    node.handlers = {USAGE: answer_as_before}


async def test_rolled_back_node_does_not_count_beside_its_copy(nodes):
    roll_back(nodes[2])

    assert await nodes[0].hours(by="node") == {"n0": 1, "n1": 2, "n2": 4}


async def test_node_that_is_rolled_back_and_then_renamed_counts_once(cluster, nodes):
    cluster.remove("n2")
    renamed = cluster.add("m2")
    shutil.copy(nodes[2].node.folder / FILE_NAME, renamed.node.folder)
    roll_back(renamed)

    assert await nodes[0].hours(by="node") == {"n0": 1, "n1": 2, "m2": 4}
    assert [*usage_warnings(await nodes[0].report())] == []


async def test_older_agent_with_other_usage_hides_no_copy(cluster, nodes):
    cluster.remove("n2")
    roll_back(cluster.add("m2", jobs=2))

    assert await nodes[0].hours(by="node") == {"n0": 1, "n1": 2, "n2": 4, "m2": 2}


async def test_copy_keeps_the_losses_of_its_node(nodes, monkeypatch):
    loss = Loss("the disk failed for too long", START, START + 3600)
    monkeypatch.setattr(type(nodes[2].node.recorder), "losses", [loss])
    await nodes[2].sender.finish()
    nodes[2].fail()

    (copy,) = (await nodes[0].report())["copies"]

    assert copy["error"].endswith("09:00:00Z is lost: the disk failed for too long")


async def test_asking_node_whose_own_disk_hangs_is_still_named(nodes, monkeypatch):
    monkeypatch.setattr(survey, "_LOCAL_SECONDS", 0)

    report = await nodes[0].report()

    assert report["total"]["gpu_hours"] == 7
    assert report["unreachable"] == {"n0": "its disk does not respond"}


async def test_clock_that_is_ahead_does_not_hide_a_down_node(nodes):
    nodes[2].node.recorder.stored_until += 7200
    await nodes[2].sender.finish()
    nodes[2].fail()

    assert (await nodes[0].report())["unreachable"] == {"n2": "down"}


async def test_undelivered_copy_of_a_lost_file_is_an_error_of_its_node(nodes, monkeypatch):
    (nodes[2].node.folder / FILE_NAME).unlink()
    use(nodes[2], 1)
    for node in nodes:
        monkeypatch.setattr(node.holder, "page", fail)

    assert [*usage_warnings(await nodes[0].report())] == [
        "n2: no holder delivered the copy of its earlier usage"
    ]
