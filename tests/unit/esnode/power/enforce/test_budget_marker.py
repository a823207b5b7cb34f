"""A marker file keeps a node capped even if the node loses its state directory.

Tests where the file is stored, and which operator commands allow its removal.
"""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cluster.base.ids import NodeId
from esnode.power.enforce.budget_marker import BudgetMarker, MarkedBudget, marker_path
from tests.support.harness.cluster.hosts import until

OLD, NEW = NodeId(b"o" * 16), NodeId(b"n" * 16)
UNIT = {"HOME": "/var/lib/esnode", "STATE_DIRECTORY": "/var/lib/esnode:/var/lib/esnode-budget"}


def identity(node_id=NEW, cluster=b"lab", rack="r01"):
    return SimpleNamespace(node_id=node_id, cluster_id=cluster, rack=rack)


def config(sequence, *, is_removed=False, retired=(), domain_id="rack:r01"):
    return SimpleNamespace(
        domain_id=domain_id,
        version=SimpleNamespace(sequence=sequence),
        is_removed=is_removed,
        retired_nodes=frozenset(retired),
        released=frozenset(),
    )


MARKED = MarkedBudget.of(identity(OLD), [config(5)])


@pytest.mark.parametrize(
    ("state", "environment", "is_root", "is_simulated", "folder"),
    [
        ("/var/lib/esnode", UNIT, False, False, "/var/lib/esnode-budget"),
        ("/mnt/data/esnode", UNIT, False, False, "/var/lib/esnode-budget"),
        ("/mnt/data/esnode", {"HOME": "/home/ana"}, True, False, "/var/lib/esnode-budget"),
        ("/srv/n1", {"HOME": "/home/ana"}, False, False, "/home/ana/.local/state/esnode-budget"),
        ("/srv/n1", {"XDG_STATE_HOME": "/x"}, False, False, "/x/esnode-budget"),
        ("/srv/n1", {"STATE_DIRECTORY": "/var/lib/ci"}, True, False, "/var/lib/esnode-budget"),
        ("/home/ana/lab/n1", {}, True, True, "/home/ana/lab/n1-budget"),
        ("/tmp/t/n1", UNIT, True, False, "/tmp/t/n1-budget"),
        ("/scratch/t/n1", {"TMPDIR": "/scratch"}, True, False, "/scratch/t/n1-budget"),
    ],
)
def test_folder_of_each_installation(state, environment, is_root, is_simulated, folder):
    path = marker_path(Path(state), environment, is_root=is_root, is_simulated=is_simulated)

    assert path.parent == Path(folder)


def test_agents_of_one_machine_have_their_own_markers():
    def path(state):
        return marker_path(Path(state), {}, is_root=True, is_simulated=False)

    assert path("/srv/a/state") != path("/srv/b/state") == path("/srv/a/../b/state/")


@pytest.mark.parametrize(
    ("node", "configs", "has_ended"),
    [
        (identity(), [], False),
        (identity(), [config(6)], False),
        (identity(), [config(6, is_removed=True)], True),
        (identity(), [config(4, is_removed=True)], False),  # the log has not arrived in full
        (identity(cluster=b"other"), [config(6, is_removed=True)], False),
        (identity(rack="r02"), [config(5)], False),
        (identity(rack="r02"), [config(5, retired=[OLD])], True),
        (
            identity(rack="r02"),
            [config(9, is_removed=True, domain_id="rack:r02")],
            False,
        ),
    ],
)
def test_only_a_later_removal_or_a_retirement_releases(node, configs, has_ended):
    assert MARKED.has_ended(node, {one.domain_id: one for one in configs}) is has_ended


def test_every_marked_budget_must_have_ended():
    marked = MarkedBudget.of(identity(OLD), [config(5), config(2, domain_id="row:a")])
    configs = {"rack:r01": config(6, is_removed=True), "row:a": config(2, domain_id="row:a")}

    assert not marked.has_ended(identity(), configs)


async def keep_until(marker, is_done):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(marker.keep, lambda: MARKED)
        await until(is_done)
        nursery.cancel_scope.cancel()


async def test_marker_outlasts_the_agent_and_checking_creates_nothing(tmp_path):
    path = tmp_path / "budget" / "node.json"
    first, second = BudgetMarker(path), BudgetMarker(path)
    await first.load()
    assert (first.exists, first.problem, list(tmp_path.iterdir())) == (False, "", [])

    await keep_until(first, lambda: first.exists)
    await second.load()
    assert second.budget == MARKED

    await second.delete()
    assert not second.exists
    assert not path.exists()


async def test_marker_that_is_deleted_under_a_budget_is_written_again(tmp_path, monkeypatch):
    monkeypatch.setattr("esnode.power.enforce.budget_marker._POLL_SECONDS", 0.001)
    path = tmp_path / "node.json"
    sightings = []

    def has_returned():
        if path.exists():
            sightings.append(path.unlink())
        return len(sightings) == 2

    await keep_until(BudgetMarker(path), has_returned)


@pytest.mark.parametrize("content", [b"", b"\xff\x00", b"[]", b'{"rack": 1}', b'{"rack": "\xff"}'])
async def test_damaged_marker_still_holds(tmp_path, content):
    (path := tmp_path / "node.json").write_bytes(content)
    marker = BudgetMarker(path)

    await marker.load()

    assert (marker.exists, marker.budget) == (True, None)


async def test_unwritable_folder_is_reported_before_any_budget(tmp_path):
    (tmp_path / "budget").touch()
    marker = BudgetMarker(tmp_path / "budget" / "node.json")

    await marker.load()

    assert marker.problem == f"cannot write to {tmp_path / 'budget'}"
