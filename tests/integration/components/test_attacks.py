"""Real nodes on loopback reject forged, replayed and foreign messages."""

import random
import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from cluster.base.ids import NodeName, RackId
from cluster.base.members import MemberState
from cluster.gossip.effects import Equivocated, MemberChanged
from cluster.gossip.envelope import DropReason
from cluster.gossip.messages import Address, OperatorBroadcast, Ping, StatementKind, Version
from cluster.gossip.settings import GossipSettings
from cluster.identity.enrolment import InviteOptions, issue_invite, join, open_invite
from cluster.identity.operator_records import NodeRevoked, SignedRecord
from cluster.membership.peer import Caller
from cluster.membership.records import encode_membership_record
from cluster.node.factory import chain_of
from cluster.node.host import ClusterHost
from cluster.node.state_store import OPERATOR_LOG
from cluster.transport.binding import BindError, open_both_sockets
from tests.support.harness.cluster.hosts import Cluster, HostState, sees, unix_seconds, until
from tests.support.harness.cluster.rogue_senders import (
    RogueSender,
    rejected,
    until_rejected,
    with_forged_signer,
)

MAX = Version(epoch=2**64 - 1, sequence=2**64 - 1)
NOBODY_GONE = (MemberState.FAILED, MemberState.LEFT, MemberState.REMOVED)


@dataclass
class ConnectedNodes:
    """Connected nodes. If a test needs a stolen key, it takes the last node's."""

    cluster: Cluster
    machines: list[HostState]
    hosts: list[ClusterHost]

    def version_of(self, seen_by: int, subject: int) -> Version:
        found = self.hosts[seen_by].view().gossip.get(self.hosts[subject].keys.identity.node_id)
        assert found is not None
        return found.version

    def declared_gone(self, *but: int) -> list[str]:
        """Describe each member that was ever declared gone, by any node except those in `but`."""
        aside = {self.hosts[one].keys.identity.node_id for one in but}
        return [
            f"{machine.folder.name}: {effect.node_id.short} {effect.reason}"
            for number, machine in enumerate(self.machines)
            for effect in machine.received
            if number not in but
            and isinstance(effect, MemberChanged)
            and effect.after in NOBODY_GONE
            and effect.node_id not in aside
        ]


@asynccontextmanager
async def ring(
    folder: Path, count: int, *, last_rack: str = "r01"
) -> AsyncIterator[ConnectedNodes]:
    cluster = Cluster(folder)
    async with AsyncExitStack() as stack:
        made = ConnectedNodes(cluster, [], [])
        for number in range(count):
            seeds = tuple(host.address for host in made.hosts[:1])
            rack = last_rack if number == count - 1 else "r01"
            machine = cluster.enrol(f"n{number}", rack=rack, seeds=seeds, may_found=not seeds)
            made.machines.append(machine)
            made.hosts.append(await stack.enter_async_context(machine.running()))
        names = {host.keys.identity.name for host in made.hosts}
        await until(
            lambda: all(
                sees(one) == dict.fromkeys(names - {one.keys.identity.name}, "alive")
                for one in made.hosts
            )
        )
        yield made


async def test_message_forged_for_another_node_is_rejected(tmp_path: Path) -> None:
    async with ring(tmp_path, 4) as nodes:
        target, victim = nodes.hosts[0], nodes.hosts[1]
        victim_id = victim.keys.identity.node_id
        before = nodes.version_of(0, 1)
        with RogueSender(nodes.machines[3].keys) as thief:
            ping = Ping(nonce=1, target=target.keys.identity.node_id, view_digest=0)
            record = thief.member_record(MAX, of=victim.keys)
            left = with_forged_signer(thief.statement(StatementKind.LEFT, MAX, ()), victim_id)

            thief.send(thief.datagram(ping, version=MAX, sender=victim_id), target)
            thief.send(thief.datagram(record, sender=victim_id), target)
            thief.send(thief.datagram(left), target)
            await until_rejected(nodes.machines[0], DropReason.SIGNATURE, 3)

        seen = target.view().gossip.get(victim_id)
        assert seen is not None
        assert (seen.version, seen.address, seen.status) == (
            before,
            victim.address,
            MemberState.ALIVE,
        )
        assert nodes.declared_gone() == []


async def test_only_a_node_itself_can_raise_its_version(tmp_path: Path) -> None:
    async with ring(tmp_path, 4) as nodes:
        victim = nodes.hosts[1]
        before = victim.view().gossip.version
        with RogueSender(nodes.machines[3].keys) as thief:
            for number, kind in enumerate((StatementKind.SUSPECT, StatementKind.FAILED)):
                lie = thief.claim(kind, victim, MAX, 10_000 + number)
                thief.send(thief.datagram(lie), *nodes.hosts[:3])
            await trio.sleep(1.0)

        assert victim.view().gossip.version == before
        assert sees(nodes.hosts[0])["n1"] == "alive"


async def test_replayed_datagram_costs_no_signature_check(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(ring(tmp_path, 1))
        target = nodes.hosts[0]
        machine = nodes.cluster.enrol("n9", seeds=(target.address,))
        async with machine.running():
            await until(lambda: sees(target) == {"n9": "alive"})
        with RogueSender(machine.keys) as thief:
            ping = Ping(nonce=1, target=target.keys.identity.node_id, view_digest=0)
            once = thief.datagram(ping, version=Version(epoch=1, sequence=50_000))
            thief.send(once, target)
            await trio.sleep(0.3)
            checks = target.view().gossip.checks_total

            for _ in range(20):
                thief.send(once, target)
            await until_rejected(nodes.machines[0], DropReason.REPLAYED, 20)

        assert target.view().gossip.checks_total == checks


def is_in_incarnation(observer: ClusterHost, subject: HostState, epoch: int) -> bool:
    seen = observer.view().gossip.get(subject.keys.identity.node_id)
    return seen is not None and seen.is_live and seen.version.epoch == epoch


async def test_restarted_node_rejects_replayed_datagrams(tmp_path: Path) -> None:
    quick = GossipSettings(persist_interval_seconds=0.2)
    cluster = Cluster(tmp_path)
    first = cluster.enrol("n0", may_found=True)
    async with first.running(gossip=quick) as observer:
        second = cluster.enrol("n1", seeds=(observer.address,))
        for life in (1, 2):
            async with second.running():
                await until(partial(is_in_incarnation, observer, second, life))
        await trio.sleep(0.6)

    first.received.clear()
    async with first.running(gossip=quick) as observer:
        with RogueSender(second.keys) as thief:
            old = thief.member_record(Version(epoch=1, sequence=1))
            thief.send(thief.datagram(old), observer)
            ping = Ping(nonce=7, target=observer.keys.identity.node_id, view_digest=0)
            thief.send(thief.datagram(ping, version=Version(epoch=1, sequence=9)), observer)
            await until_rejected(first, DropReason.REPLAYED, 2)

        assert sees(observer) == {}


async def test_other_cluster_on_a_reused_address_stays_separate(tmp_path: Path) -> None:
    ours, theirs = Cluster(tmp_path / "ours"), Cluster(tmp_path / "theirs")
    founder = ours.enrol("n0", may_found=True)
    stranger = theirs.enrol("x0", may_found=True)

    async def live(*, task_status: trio.TaskStatus[tuple[ClusterHost, trio.CancelScope]]) -> None:
        with trio.CancelScope() as scope:
            async with founder.running() as host:
                task_status.started((host, scope))
                await trio.sleep_forever()

    async with trio.open_nursery() as lives:
        gone, scope = await lives.start(live)
        second = ours.enrol("n1", seeds=(gone.address,))
        async with second.running() as stays:
            await until(lambda: sees(stays) == {"n0": "alive"})
            scope.cancel()
            port = int(gone.address.rpartition(":")[2])
            await until(lambda: is_free(port))
            async with stranger.running(port=port) as other:
                await until_rejected(stranger, DropReason.CLUSTER, 3)
                await until(lambda: sees(stays) == {"n0": "failed"}, seconds=20.0)

                assert sees(other) == {}
                assert [one.name for one in other.view().identities.values()] == ["x0"]


def is_free(port: int) -> bool:
    try:
        for one in open_both_sockets("127.0.0.1", port):
            one.close()
    except BindError:
        return False
    return True


async def test_expired_invite_is_rejected(tmp_path: Path) -> None:
    async with ring(tmp_path, 2) as nodes:
        target = nodes.hosts[0]
        token = issue_invite(
            nodes.cluster.authority,
            InviteOptions(rack=RackId("r01"), ttl_seconds=1),
            now_unix_seconds=unix_seconds(),
            random_bytes=secrets.token_bytes,
        )
        keys = join(
            open_invite(token),
            NodeName("late"),
            now_unix_seconds=unix_seconds(),
            random_bytes=secrets.token_bytes,
        )
        await trio.sleep(2.1)

        caller = Caller(chain=chain_of(keys), address=None)
        _, refused = target.peer.admit([caller], target.now, now_unix_seconds=unix_seconds())
        with RogueSender(keys) as thief:
            thief.send(thief.datagram(thief.member_record(Version(epoch=1, sequence=1))), target)
            await until_rejected(nodes.machines[0], DropReason.UNKNOWN)

        assert "has expired" in refused[caller.chain].line
        assert "late" not in sees(target)


async def test_revoked_key_is_rejected_by_all_nodes(tmp_path: Path) -> None:
    async with ring(tmp_path, 4) as nodes:
        target, bad = nodes.hosts[0], nodes.hosts[3].keys.identity
        for record in (
            nodes.cluster.introduce_operator(),
            nodes.cluster.say(NodeRevoked(node_id=bad.node_id, note="stolen")),
        ):
            assert target.submit_operator_record(record) is None
        await until(lambda: all(sees(one)["n3"] == "removed" for one in nodes.hosts[:3]))
        with RogueSender(nodes.machines[3].keys) as thief:
            checks = target.view().gossip.checks_total
            for number in range(5):
                version = Version(epoch=9, sequence=1 + number)
                record_of_itself = thief.member_record(version)
                thief.send(thief.datagram(record_of_itself, version=version), target)
                thief.send(thief.datagram(record_of_itself, sender=bad.node_id), target)
            await until_rejected(nodes.machines[0], DropReason.EXCLUDED, 10)

            assert target.view().gossip.checks_total - checks < 10
        assert {sees(one)["n3"] for one in nodes.hosts[:3]} == {"removed"}


async def test_a_certificate_for_another_rack_is_good_for_that_rack_only(tmp_path: Path) -> None:
    async with ring(tmp_path, 3, last_rack="r02") as nodes:
        target, mover = nodes.hosts[0], nodes.hosts[2]
        with RogueSender(nodes.machines[2].keys) as thief:
            version = Version(epoch=5, sequence=1)
            thief.send(thief.datagram(thief.member_record(version, rack="r01")), target)
            thief.send(
                thief.datagram(thief.statement(StatementKind.STATE, version, (b"0 W",))), target
            )
            thief.send(
                thief.datagram(thief.statement(StatementKind.SUMMARY, version, ("r01", b"x"))),
                target,
            )
            await until_rejected(nodes.machines[0], DropReason.CONTRADICTS_CERTIFICATE, 3)

        seen = target.view().gossip.get(mover.keys.identity.node_id)
        assert seen is not None
        assert (seen.rack, seen.state) == ("r02", None)
        assert seen.version.epoch == 1


async def test_node_accusing_all_peers_marks_none_failed(tmp_path: Path) -> None:
    async with ring(tmp_path, 6) as nodes:
        honest = nodes.hosts[:5]
        with RogueSender(nodes.machines[5].keys) as thief:
            # Longer than the timeout of a suspicion with three confirmations.
            for turn in range(14):
                for number, victim in enumerate(honest):
                    current = victim.view().gossip.version
                    kind = StatementKind.FAILED if turn % 2 else StatementKind.SUSPECT
                    lie = thief.claim(kind, victim, current, 10_000 + 10 * turn + number)
                    thief.send(thief.datagram(lie), *honest)
                await trio.sleep(0.5)

        assert nodes.declared_gone(5) == []
        here = {"alive", "degraded", "suspect"}
        assert all(set(sees(one).values()) <= here for one in honest)


async def test_equivocation_is_reported_to_all_nodes(tmp_path: Path) -> None:
    async with ring(tmp_path, 4) as nodes:
        with RogueSender(nodes.machines[3].keys) as thief:
            version = Version(epoch=1, sequence=500)
            for number, host in enumerate(nodes.hosts[:2]):
                place = (Address(f"127.0.0.1:{number + 1}"),)
                lie = thief.member_record(version, addresses=place)
                thief.send(thief.datagram(lie), host)

            await until(
                lambda: all(
                    any(isinstance(effect, Equivocated) for effect in machine.received)
                    for machine in nodes.machines[:3]
                )
            )

        proofs = [
            effect.proof
            for machine in nodes.machines[:3]
            for effect in machine.received
            if isinstance(effect, Equivocated)
        ]
        assert {len(proof) for proof in proofs} == {2}
        assert nodes.declared_gone(3) == []


async def test_junk_flood_costs_few_signature_checks_and_loses_no_member(tmp_path: Path) -> None:
    async with ring(tmp_path, 4) as nodes:
        target, other = nodes.hosts[0], nodes.hosts[1]
        chance = random.Random(5)
        with RogueSender(nodes.machines[3].keys) as thief:
            began = target.now
            for number in range(4000):
                version = Version(epoch=9, sequence=number + 1)
                junk = thief.datagram(version=version, sender=other.keys.identity.node_id)
                thief.send(junk[:-64] + chance.randbytes(64), target)
                if number % 20 == 0:
                    await trio.sleep(0.01)
            await until_rejected(nodes.machines[0], DropReason.BUDGET, 1000)
            seconds = target.now - began

        assert rejected(nodes.machines[0], DropReason.SIGNATURE) <= 20 + 20 * seconds
        await trio.sleep(2.0)
        assert nodes.declared_gone() == []
        assert sees(target) == {"n1": "alive", "n2": "alive", "n3": "alive"}


async def test_forged_operator_records_are_rate_limited_and_not_persisted(
    tmp_path: Path,
) -> None:
    async with ring(tmp_path, 3) as nodes:
        target, machine = nodes.hosts[0], nodes.machines[0]
        real = nodes.cluster.introduce_operator()
        assert target.submit_operator_record(real) is None
        log = machine.folder / OPERATOR_LOG
        await until(lambda: log.exists() and log.stat().st_size > 0)
        size, chance = log.stat().st_size, random.Random(5)
        with RogueSender(nodes.machines[2].keys) as thief:
            began = target.now
            for number in range(1500):
                false = SignedRecord(
                    record=real.record, payload=real.payload, signature=chance.randbytes(64)
                )
                thief.send(
                    thief.datagram(OperatorBroadcast(record=encode_membership_record(false))),
                    target,
                )
                if number % 20 == 0:
                    await trio.sleep(0.01)
            await until_rejected(machine, DropReason.BUDGET, 1000)
            judged = 1500 - rejected(machine, DropReason.BUDGET)
            seconds = target.now - began

        assert judged <= 64 + 20 * seconds + 64
        assert log.stat().st_size == size
        assert target.view().operator_records_count == 1
        assert nodes.declared_gone() == []
