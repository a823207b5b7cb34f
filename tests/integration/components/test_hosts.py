"""Several nodes of one cluster in this process, over real sockets and streams."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from cluster.base.durable import EpochFile, StorageError
from cluster.base.ids import NodeId
from cluster.gossip.messages import Address
from cluster.gossip.settings import GossipSettings
from cluster.identity.operator_records import NodeRevoked, OpaqueCommand
from cluster.membership.peer import Alarm
from cluster.node.host import ClusterHost
from cluster.transport.stream import StreamClient
from tests.support.harness.cluster.hosts import Cluster, HostState, sees, until


async def test_nodes_that_were_invited_see_each_other(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n1", may_found=True)
    async with AsyncExitStack() as stack:
        founder = await stack.enter_async_context(first.running())
        hosts = [founder]
        for number in range(2, 7):
            machine = cluster.enrol(f"n{number}", seeds=(founder.address,))
            hosts.append(await stack.enter_async_context(machine.running()))

        names = {f"n{number}" for number in range(1, 7)}

        def is_complete() -> bool:
            return all(
                sees(host) == dict.fromkeys(names - {host.keys.identity.name}, "alive")
                for host in hosts
            )

        await until(is_complete)
        await until(lambda: len({host.view().gossip.digest for host in hosts}) == 1)


async def test_restarted_node_keeps_its_identity_among_peers(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, second = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    async with first.running() as founder:
        second.seek(founder.address)
        async with second.running() as peer:
            await until(lambda: sees(founder) == {"n2": "alive"})
            epoch = peer.view().gossip.version.epoch

        async with second.running() as again:
            await until(lambda: sees(again) == {"n1": "alive"})
            await until(lambda: sees(founder) == {"n2": "alive"})
            await until(
                lambda: (
                    founder.view().gossip.members[0].version.epoch
                    == again.view().gossip.version.epoch
                )
            )
            assert again.view().gossip.version.epoch > epoch
            assert again.address != peer.address


async def test_node_leaves_and_rejoins_with_the_same_identity(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, second = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    async with first.running() as founder:
        second.seek(founder.address)
        async with second.running() as peer:
            await until(lambda: sees(founder) == {"n2": "alive"})
            # Or it would have no peer to notify when it leaves.
            await until(lambda: sees(peer) == {"n1": "alive"})

            informed = await peer.leave()

            assert informed == 1
            await until(lambda: sees(founder) == {"n2": "left"})
        async with second.running():
            await until(lambda: sees(founder) == {"n2": "alive"})


def remembers(machine: HostState, address: Address) -> bool:
    heads = machine.folder / "heads"
    return heads.exists() and address.encode() in heads.read_bytes()


@pytest.mark.parametrize("is_own", [False, True])
async def test_seed_aliasing_a_known_node_is_contacted_once(tmp_path: Path, is_own: bool) -> None:
    """A seed address that leads to an already known node is contacted only once.

    It can be that node's second address, a virtual address, or an address behind NAT.
    """
    cluster = Cluster(tmp_path)
    first, second = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    often = GossipSettings(reconnect_interval_seconds=0.2, join_interval_seconds=0.2)
    async with first.running(host="0.0.0.0", gossip=often) as founder:
        port = founder.address.rpartition(":")[2]
        second.seek(founder.address)
        async with second.running(host="0.0.0.0", gossip=often) as peer:
            await until(lambda: sees(founder) == {"n2": "alive"} and sees(peer) == {"n1": "alive"})
            asking = founder if is_own else peer
            asking.submit(asking.peer.set_seeds([Address(f"127.0.0.9:{port}")], asking.now))
            await trio.sleep(1.0)
            asked = asking.stream_client.exchanges_total["answered"]
            await trio.sleep(2.0)

            assert asking.stream_client.exchanges_total["answered"] - asked <= 1


async def test_shared_seed_that_resolves_to_self_is_retried(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    cluster.enrol("n1", may_found=True)
    often = GossipSettings(reconnect_interval_seconds=0.1, join_interval_seconds=0.1)
    async with cluster.enrol("n2").running(host="0.0.0.0", gossip=often) as host:
        port = host.address.rpartition(":")[2]
        host.submit(host.peer.set_seeds([Address(f"127.0.0.9:{port}")], host.now))

        await until(lambda: host.stream_client.exchanges_total["answered"] >= 3)


async def test_cluster_reforms_from_persisted_addresses_without_its_seed(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n1", may_found=True)
    others = [cluster.enrol(name) for name in ("n2", "n3")]
    async with first.running() as founder:
        for machine in others:
            machine.seek(founder.address)
        often = GossipSettings(persist_interval_seconds=0.2)
        async with (
            others[0].running(gossip=often) as second,
            others[1].running(gossip=often) as third,
        ):
            await until(lambda: sees(second) == {"n1": "alive", "n3": "alive"})
            await until(lambda: sees(third) == {"n1": "alive", "n2": "alive"})
            places = second.address, third.address
            await until(lambda: remembers(others[0], places[1]))
            await until(lambda: remembers(others[1], places[0]))

    ports = [int(place.rpartition(":")[2]) for place in places]
    async with (
        others[0].running(port=ports[0]) as second,
        others[1].running(port=ports[1]) as third,
    ):
        await until(lambda: sees(second).get("n3") == "alive" == sees(third).get("n2"))


async def test_isolated_restart_keeps_persisted_peer_addresses(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path)
    first, other = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    async with first.running() as founder:
        other.seek(founder.address)
        async with other.running() as member:
            place = member.address
            await until(lambda: remembers(first, place))

    often = GossipSettings(persist_interval_seconds=0.2)
    async with first.running(gossip=often) as again:
        (first.folder / "heads").rename(first.folder / "heads-before")
        await until((first.folder / "heads").exists)

        assert sees(again) == {}
        assert remembers(first, place)


async def test_a_founder_that_restarts_at_another_port_finds_its_members(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, other = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    async with first.running() as founder:
        other.seek(founder.address)
        async with other.running() as member:
            # The founder has no seeds, so after a restart it knows only the addresses that it
            # stored.
            await until(lambda: remembers(first, member.address))

            async with first.running() as again:
                await until(lambda: sees(again) == {"n2": "alive"})
                await until(lambda: member.view().gossip.members[0].address == again.address)


async def test_uninvited_node_is_not_admitted(tmp_path: Path) -> None:
    ours, theirs = Cluster(tmp_path / "ours"), Cluster(tmp_path / "theirs")
    first = ours.enrol("n1", may_found=True)
    stranger = theirs.enrol("n2", may_found=True)
    async with first.running() as founder:
        stranger.seek(founder.address)
        async with stranger.running() as lost:
            await until(lambda: lost.last_failure is not None)

            assert sees(founder) == {}
            assert sees(lost) == {}


async def test_revocation_reaches_all_nodes_including_its_target(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n1", may_found=True)
    machines = [cluster.enrol(name) for name in ("n2", "n3", "n4")]
    async with AsyncExitStack() as stack:
        founder = await stack.enter_async_context(first.running())
        hosts = []
        for machine in machines:
            machine.seek(founder.address)
            hosts.append(await stack.enter_async_context(machine.running()))
        await until(lambda: all(len(sees(one)) == 3 for one in (founder, *hosts)))
        victim = hosts[0]

        assert founder.submit_operator_record(cluster.introduce_operator()) is None
        revoked = NodeRevoked(node_id=victim.keys.identity.node_id, note="stolen")
        assert founder.submit_operator_record(cluster.say(revoked)) is None

        others = (founder, *hosts[1:])
        await until(lambda: all(sees(one).get("n2") == "removed" for one in others))
        await until(lambda: victim.withdrawn is not None)
        assert "revoked" in str(victim.withdrawn)


async def test_record_too_large_for_a_datagram_spreads_by_stream(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n1", may_found=True)
    async with AsyncExitStack() as stack:
        founder = await stack.enter_async_context(first.running())
        hosts = []
        for number in range(2, 6):
            machine = cluster.enrol(f"n{number}")
            machine.seek(founder.address)
            hosts.append(await stack.enter_async_context(machine.running()))
        await until(lambda: all(len(sees(one)) == 4 for one in (founder, *hosts)))

        founder.submit_operator_record(cluster.introduce_operator())
        founder.submit_operator_record(
            cluster.say(OpaqueCommand(kind="rack-budget", body=b"w" * 8000))
        )

        await until(
            lambda: all(one.view().operator_records_count == 2 for one in hosts), seconds=15
        )


async def test_disk_failure_is_reported_and_no_record_is_lost(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, second = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    (first.folder / "roster.log").mkdir()  # a directory in place of the file makes writes fail
    lines: list[str] = []
    try:
        async with first.running():
            pass
    except* StorageError as failed:
        lines = [str(error) for error in failed.exceptions]
    assert lines
    assert "roster.log" in lines[0]

    (first.folder / "roster.log").rmdir()
    async with first.running() as founder:
        second.seek(founder.address)
        async with second.running():
            await until(lambda: sees(founder) == {"n2": "alive"})


def epoch_at(host: ClusterHost) -> int:
    """Return the incarnation number that a host knows for its only peer."""
    return max((one.version.epoch for one in host.view().gossip.members), default=0)


async def test_lost_epoch_resumes_above_the_value_peers_remember(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path)
    first, second = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    async with first.running() as founder:
        second.seek(founder.address)
        for _ in range(3):
            async with second.running() as peer:
                await until(lambda: epoch_at(founder) == peer.view().gossip.version.epoch)
                await until(lambda: sees(peer) == {"n1": "alive"})
        for name in ("epoch", "heads"):
            (second.folder / name).unlink(missing_ok=True)

        async with second.running() as peer:
            await until(lambda: peer.view().gossip.version.epoch > 3)
            # So many incarnations in a row also count as flapping.
            await until(lambda: sees(founder)["n2"] in ("alive", "degraded"))
            # The incarnation is persisted in the background, and the node sends nothing until
            # then.
            await until(lambda: EpochFile(second.folder / "epoch").read() > 3)


async def test_revocation_lost_on_disk_is_refetched_from_a_member(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    first, second = cluster.enrol("n1", may_found=True), cluster.enrol("n2")
    async with first.running() as founder:
        second.seek(founder.address)
        revoked = NodeRevoked(node_id=NodeId(b"thief of 16 byte"), note="stolen")
        async with second.running() as peer:
            await until(lambda: sees(founder) == {"n2": "alive"})
            founder.submit_operator_record(cluster.introduce_operator())
            founder.submit_operator_record(cluster.say(revoked))
            await until(lambda: revoked.node_id in peer.view().withdrawn)
            assert await peer.wait_persisted() is None
        path = second.folder / "operator.log"
        path.write_bytes(path.read_bytes().replace(b"stolen", b"stoleN"))

        async with second.running() as again:
            await until(lambda: revoked.node_id in again.view().withdrawn, seconds=4)
            await until(lambda: not again.peer.sync_timer.has_lost_records, seconds=4)

            assert "operator.log" in again.losses[0]
            assert any(isinstance(one, Alarm) and "damaged" in one.line for one in second.received)


async def test_join_succeeds_when_the_records_exceed_one_response(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.membership.pages.PAGE_BYTES", 500)
    ask, sizes = StreamClient.ask, []

    async def measured_ask(*arguments):
        answer = await ask(*arguments)
        sizes.append(sum(map(len, answer.parts)))
        return answer

    monkeypatch.setattr(StreamClient, "ask", measured_ask)
    cluster = Cluster(tmp_path)
    async with AsyncExitStack() as stack:
        founder = await stack.enter_async_context(cluster.enrol("n1", may_found=True).running())
        for number in range(2, 5):
            node = cluster.enrol(f"n{number}", seeds=(founder.address,))
            host = await stack.enter_async_context(node.running())
            await until(lambda: len(sees(host)) == number - 1)  # noqa: B023

    assert max(sizes) < 2500 < sum(sizes)
