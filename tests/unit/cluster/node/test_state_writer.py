"""The task that persists the cluster state, also when disk writes fail."""

from pathlib import Path

import trio
import trio.testing

from cluster.base.ids import NodeId
from cluster.membership.records import Chain, MembershipRecord, decode_membership_records
from cluster.node.state_store import OPERATOR_LOG, ROSTER_LOG, ClusterStateStore
from cluster.node.state_writer import GATHER_SECONDS, MASS_JOIN_COUNT, ClusterStateWriter
from tests.support.builders.rosters import RosterBuilder


def records() -> tuple[MembershipRecord, ...]:
    club = RosterBuilder()
    club.roster.learn([club.introduce_operator()])
    return decode_membership_records(club.roster.records_for(()))


async def test_failure_of_one_file_does_not_rewrite_the_other(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    keeping = ClusterStateStore(tmp_path)
    (tmp_path / ROSTER_LOG).mkdir()
    lines: list[str] = []
    writing = ClusterStateWriter(keeping, lines.append)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writing.run)
        writing.persist_records(records())
        assert ROSTER_LOG in str(await writing.wait_persisted())
        size = (tmp_path / OPERATOR_LOG).stat().st_size

        await trio.sleep(60)
        nursery.cancel_scope.cancel()

    assert (tmp_path / OPERATOR_LOG).stat().st_size == size
    assert len(lines) == 1


async def test_flush_returns_only_after_records_are_on_disk(tmp_path: Path) -> None:
    writing = ClusterStateWriter(ClusterStateStore(tmp_path), lambda _: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writing.run)
        writing.persist_records(records())

        error = await writing.wait_persisted()

        assert error is None
        remembered = ClusterStateStore(tmp_path).begin(NodeId(bytes(16)))
        assert len(remembered.records) == len(records())
        nursery.cancel_scope.cancel()


async def test_writes_are_batched_unless_a_caller_waits(
    tmp_path: Path,
) -> None:
    club = RosterBuilder()
    for number in range(MASS_JOIN_COUNT):
        club.admit(club.newcomer(f"gpu-{number}"))
    crowd = [
        one
        for one in decode_membership_records(club.roster.records_for(()))
        if isinstance(one, Chain)
    ]
    writing = ClusterStateWriter(ClusterStateStore(tmp_path), lambda _: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writing.run)

        writing.persist_records(crowd)
        await trio.sleep(GATHER_SECONDS / 8)
        assert not (tmp_path / ROSTER_LOG).exists()
        assert await writing.wait_persisted() is None
        assert len(ClusterStateStore(tmp_path).read_records()) == len(crowd)

        writing.persist_records(crowd[:1])
        await trio.sleep(GATHER_SECONDS / 2)
        assert len(ClusterStateStore(tmp_path).read_records()) == len(crowd) + 1
        nursery.cancel_scope.cancel()
