"""The report and the preview of `recover` say when a node's usage after its copy is lost."""

import pytest

from esnode.insights.accounting.collector import locate_usage
from esnode.insights.accounting.store import FILE_NAME, UsageStore
from esnode.insights.accounting.usage import Bucket, Consumer, Usage
from esnode.sdk.cluster.recovery_usage import usage_outlook
from esnode.views.text.usage import copy_notes, usage_warnings
from tests.support.harness.control.usage import HOUR, START
from tests.support.harness.control.usage_cluster import COPIED_UNTIL

NOTE = "The usage of n1 comes from a copy on n0, which is complete up to 2027-04-25T08:00:00Z."
LOST = "Usage after that time is lost, because the copy does not end with a clean stop."


@pytest.fixture
def holder(cluster):
    return cluster.add("n0")


@pytest.fixture
def node(cluster, holder):
    return cluster.add("n1")


async def update_while_running(node):
    node.restart_sender()
    await node.sender._update_due_copies()


async def preview(holder, node):
    dead = node.peer.node_id.hex()
    return usage_outlook(await locate_usage(holder, holder.api._page), [dead]).kept[dead]


@pytest.mark.parametrize("has_stopped_before", [False, True])
async def test_killed_node_loses_the_usage_after_its_copy(
    cluster, holder, node, has_stopped_before
):
    if has_stopped_before:
        await node.sender.finish()
    await update_while_running(node)
    node.fail()
    assert LOST in await preview(holder, node)

    cluster.remove("n1")
    report = await holder.report()

    assert [*copy_notes(report)] == [f"{NOTE} {LOST}"]
    assert [*usage_warnings(report)] == []  # the exit code stays 0


async def test_cleanly_stopped_node_loses_nothing(cluster, holder, node):
    await update_while_running(node)
    await node.sender.finish()
    node.fail()
    assert "lost" not in await preview(holder, node)

    cluster.remove("n1")

    assert [*copy_notes(await holder.report())] == [NOTE]


async def test_stop_with_a_full_disk_leaves_no_final_copy(cluster, holder, node):
    node.node.recorder._write_error = "new usage is only in memory"
    await node.sender.finish()
    cluster.remove("n1")

    assert [*copy_notes(await holder.report())] == [f"{NOTE} {LOST}"]


async def test_copy_is_not_final_if_its_node_was_seen_running_later(cluster, holder, node):
    await node.sender.finish()
    holder.copies.age(COPIED_UNTIL + 3600, {node.peer.node_id.hex()})
    cluster.remove("n1")

    assert [*copy_notes(await holder.report())] == [f"{NOTE} {LOST}"]


@pytest.mark.parametrize("period", [{}, {"until": START + 86_400}])
async def test_usage_of_a_down_member_may_still_return(holder, node, period):
    await update_while_running(node)
    node.fail()

    assert [*copy_notes(await holder.report(**period))] == [
        f"{NOTE} Usage after that time is lost unless the node returns with its disk."
    ]


async def test_loss_of_a_deleted_file_ends_with_the_new_file(holder, node):
    await update_while_running(node)
    (node.node.folder / FILE_NAME).unlink()
    bucket = Bucket(HOUR, Consumer("slurm", "0", "job0", "user0"), "USD")
    UsageStore(node.node.folder).add({bucket: Usage(3600)}, b"")

    (note,) = copy_notes(await holder.report())

    assert note.endswith("Usage from that time until the node began a new usage file is lost.")


async def test_summary_of_many_copies_names_the_nodes_that_lost_usage(cluster, holder, node):
    await node.sender.finish()
    cluster.remove("n1")
    report = await holder.report()
    (copy,) = report["copies"]
    report["copies"] = [copy | {"name": f"n{n}", "is_final": n != 39} for n in range(10, 40)]

    assert [*copy_notes(report)][-1] == "For n39: " + LOST.replace("that time", "the copy's end")
