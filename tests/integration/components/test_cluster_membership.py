"""A running agent joins and leaves a cluster, renews its certificate, and can be revoked."""

import os
import secrets
import socket
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from cluster.base.errors import PeerFault
from cluster.base.files import node_folder
from cluster.base.ids import RackId
from cluster.identity.credentials import load_node, serialize_issuer
from cluster.identity.enrolment import delegate_issuer
from cluster.identity.extensions import CertificateKind
from cluster.identity.operator_records import NodeRemoved, NodeRevoked
from cluster.node.lifecycle import has_left
from esnode.config import Config
from esnode.federation.renewal import is_due
from esnode.federation.service import ClusterService, NotInCluster
from esnode.federation.view import ClusterView
from tests.support.harness.cluster.cluster_services import agent, token_of
from tests.support.harness.cluster.hosts import Cluster, sees, unix_seconds, until


async def test_running_agent_joins_and_serves_cluster_status(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        with pytest.raises(NotInCluster, match=r"in no cluster.*cluster init"):
            await ClusterView(first).document()

        _, is_in = await first.join(token_of(cluster, may_found=True), "n1")
        assert is_in
        seed = first.running().address
        _, is_in = await second.join(token_of(cluster, seed, rack="r02"), "n2")
        assert is_in
        await until(lambda: len(first.running().view().gossip.members) == 1)
        await until(lambda: len(second.running().view().gossip.members) == 1)

        for cluster_service in (first, second):
            view = ClusterView(cluster_service)
            with trio.fail_after(10):
                while True:
                    document = await view.document(is_everybody_asked=True)
                    values = [node["power"]["draw_watts"]["value"] for node in document["nodes"]]
                    if values == [500.0, 500.0]:
                        break
                    await trio.sleep(0.1)
            assert document["cluster"]["view"]["agreeing"] == 2
            assert [rack["id"] for rack in document["racks"]] == ["r01", "r02"]
            sources = {rack["id"]: rack["source"] for rack in document["racks"]}
            assert sorted(sources.values()) == ["detail", "gossip"]


async def test_an_agent_leaves_stays_away_and_comes_back(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        keys, _ = await second.join(token_of(cluster, first.running().address), "n2")

        assert await second.leave() == 1

        await until(lambda: "left" in second.error)
        with pytest.raises(NotInCluster, match="join"):
            second.running()
        again, is_in = await second.rejoin()
        assert is_in
        assert again.identity == keys.identity
    async with agent(tmp_path / "b") as second:
        await until(lambda: second.host is not None)


async def test_just_revoked_node_reports_the_reason_immediately(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first:
        await first.join(token_of(cluster, may_found=True), "n1")

        first.running().withdrawn = "an operator revoked its key"

        with pytest.raises(NotInCluster, match="revoked its key") as caught:
            first.running()
        assert caught.value.code == "withdrawn"


async def test_renewal_keeps_the_key_and_peers_get_the_new_certificate(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        keys, _ = await second.join(token_of(cluster, first.running().address), "n2")

        await trio.sleep(1.1)  # certificate times have a resolution of 1 s
        renewed, is_in = await second.renewer.by_token(token_of(cluster, first.running().address))

        assert is_in
        assert renewed.identity.node_id == keys.identity.node_id
        assert renewed.identity.serial != keys.identity.serial
        node_id = keys.identity.node_id

        def serial_at_first() -> int | None:
            held = first.running().peer.roster.identity_of(node_id)
            return None if held is None else held.serial

        await until(lambda: serial_at_first() == renewed.identity.serial)


async def test_delegated_issuer_renews_others_but_admits_none(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        keys, _ = await second.join(token_of(cluster, first.running().address), "n2")
        with pytest.raises(PeerFault, match="not a certificate issuer"):
            await second.renewer.by_member()

        await trio.sleep(1.1)  # certificate times have a resolution of 1 s
        issuer = delegate_issuer(
            cluster.authority,
            (RackId("r01"),),
            now_unix_seconds=unix_seconds(),
            random_bytes=secrets.token_bytes,
        )
        with pytest.raises(PeerFault, match="issuer make"):
            await first.renewer.install("junk")
        await first.renewer.install(serialize_issuer(issuer).decode())
        renewed, is_in = await second.renewer.by_member()

        assert is_in
        assert renewed.identity.node_id == keys.identity.node_id
        assert renewed.identity.rights.kind is CertificateKind.ISSUER
        with pytest.raises(PeerFault, match="would not extend the certificate"):
            await second.renewer.by_member()


async def test_only_issuer_of_a_rack_renews_its_own_certificate(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        keys, _ = await second.join(token_of(cluster, first.running().address), "n2")
        await trio.sleep(1.1)  # certificate times have a resolution of 1 s
        issuer = delegate_issuer(
            cluster.authority,
            (RackId("r01"),),
            now_unix_seconds=unix_seconds(),
            random_bytes=secrets.token_bytes,
            lifetime_days=3650,
        )
        await second.renewer.install(serialize_issuer(issuer).decode())

        renewed, is_in = await second.renewer.by_member()

        assert is_in
        assert renewed.identity.window.end_unix_seconds > keys.identity.window.end_unix_seconds


async def test_a_node_that_was_renewed_is_removed_with_its_older_certificates(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        keys, _ = await second.join(token_of(cluster, first.running().address), "n2")
        await trio.sleep(1.1)  # certificate times have a resolution of 1 s
        renewed, _ = await second.renewer.by_token(token_of(cluster, first.running().address))
        node_id = keys.identity.node_id

        def serial_at_first() -> int | None:
            held = first.running().peer.roster.identity_of(node_id)
            return None if held is None else held.serial

        await until(lambda: serial_at_first() == renewed.identity.serial)
        said = cluster.introduce_operator()
        await first.submit_operator_record(said.payload, said.signature)
        said = cluster.say(NodeRemoved(node_id=node_id, serial=renewed.identity.serial))
        await first.submit_operator_record(said.payload, said.signature)

        assert serial_at_first() is None
        await until(lambda: second.error_code == "withdrawn")


async def test_expired_issuer_reports_it_and_keeps_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(tmp_path / "operator")
    issuer = delegate_issuer(
        cluster.authority,
        (RackId("r01"),),
        now_unix_seconds=unix_seconds(),
        random_bytes=secrets.token_bytes,
    )
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        await second.join(token_of(cluster, first.running().address), "n2")
        await first.renewer.install(serialize_issuer(issuer).decode())
        end = issuer.rights.window.end_unix_seconds
        monkeypatch.setattr("esnode.federation.renewal.unix_seconds", lambda: end + 1.0)

        with pytest.raises(PeerFault, match="has expired"):
            await second.renewer.by_member()

        assert first.running().view().gossip.members


def test_a_certificate_is_renewed_two_months_before_its_end(tmp_path: Path) -> None:
    identity = Cluster(tmp_path / "operator").enrol("n1", may_found=True).keys.identity
    end = identity.window.end_unix_seconds

    assert not is_due(identity, end - 61 * 86_400)
    assert is_due(identity, end - 59 * 86_400)


async def test_revoked_agent_reports_it_and_rejoins_only_with_a_new_key(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        keys, _ = await second.join(token_of(cluster, first.running().address), "n2")
        record = cluster.introduce_operator()
        await first.submit_operator_record(record.payload, record.signature)
        record = cluster.say(NodeRevoked(node_id=keys.identity.node_id))
        await first.submit_operator_record(record.payload, record.signature)

        await until(lambda: second.error_code == "withdrawn")
        (condition,) = second.conditions()
        assert (condition.kind, condition.subject) == ("cluster_fault", "removed")
        assert "run `esnode cluster join TOKEN`" in condition.message

        again, is_in = await second.join(token_of(cluster, first.running().address), "n2")
        assert is_in
        assert not list(second.conditions())
        assert again.identity.node_id != keys.identity.node_id
        assert any(name.startswith("identity.withdrawn-") for name in os.listdir(tmp_path / "b"))


async def test_agents_that_take_any_port_meet_again_after_all_were_stopped(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        seed = first.running().address
        await second.join(token_of(cluster, seed), "n2")
        await until(lambda: sees(first.running()) == {"n2": "alive"})

    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await until(lambda: first.host is not None and second.host is not None)
        await until(lambda: sees(first.running()) == {"n2": "alive"})


async def test_port_in_use_is_reported_and_bound_once_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esnode.federation.service.RETRY_SECONDS", 0.2)
    cluster = Cluster(tmp_path / "operator")
    taken = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    taken.bind(("127.0.0.1", 0))
    async with agent(tmp_path / "a", port=taken.getsockname()[1]) as cluster_service:
        _, is_in = await cluster_service.join(token_of(cluster, may_found=True), "n1")
        assert not is_in
        assert "in use" in cluster_service.error
        assert cluster_service.error_code == "cluster-unavailable"

        taken.close()

        await until(lambda: cluster_service.host is not None)


async def test_invalid_or_foreign_token_changes_nothing(tmp_path: Path) -> None:
    ours, theirs = Cluster(tmp_path / "ours"), Cluster(tmp_path / "theirs")
    async with agent(tmp_path / "a") as cluster_service:
        with pytest.raises(PeerFault, match="token"):
            await cluster_service.join("esnode-invite-1.junk", "n1")
        with pytest.raises(PeerFault, match="name"):
            await cluster_service.join(token_of(ours, may_found=True), "Not A Name")
        assert not (tmp_path / "a" / "identity").exists()
        await cluster_service.join(token_of(ours, may_found=True), "n1")
        with pytest.raises(PeerFault, match="already"):
            await cluster_service.join(token_of(theirs, may_found=True), "n1")
        with pytest.raises(PeerFault, match="cluster"):
            await cluster_service.renewer.by_token(token_of(theirs))
        with pytest.raises(PeerFault, match="already"):
            await cluster_service.rejoin()
        forged = theirs.introduce_operator()
        with pytest.raises(PeerFault):
            await cluster_service.submit_operator_record(forged.payload, forged.signature)
        assert cluster_service.running().keys.identity.name == "n1"


async def test_broken_identity_is_reported_and_the_agent_continues(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as cluster_service:
        await cluster_service.join(token_of(cluster, may_found=True), "n1")
    (tmp_path / "a" / "identity" / "node.crt").write_bytes(b"torn")

    async with agent(tmp_path / "a") as cluster_service:
        await until(lambda: cluster_service.error_code == "cluster-unavailable")
        assert "node.crt" in cluster_service.error
        with pytest.raises(NotInCluster):
            cluster_service.running()


async def test_pending_node_is_shown_by_the_member_it_contacted(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")

        token = token_of(cluster, first.running().address, needs_approval=True)
        keys, is_in = await second.join(token, "n2")

        assert not is_in
        document = await ClusterView(first).document()
        assert [one["id"] for one in document["waiting"]] == [keys.identity.node_id.hex()]
        assert [one["code"] for one in document["warnings"]] == ["awaits-approval"]


async def test_disk_failure_is_reported_and_the_agent_continues(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    blocked = tmp_path / "a" / "roster.log"
    blocked.mkdir(parents=True)  # a directory in place of the file makes reads fail
    async with agent(tmp_path / "a") as first:
        _, is_in = await first.join(token_of(cluster, may_found=True), "n1")

        assert not is_in
        assert first.error_code == "cluster-unavailable"
        assert "roster.log" in first.error


async def test_peer_request_while_not_a_member_gives_one_line_error(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path / "operator")
    keys = cluster.enrol("n1", may_found=True).keys
    cluster_service = ClusterService(state_folder=tmp_path, config=Config(), agent_version="0.2.0")

    for answer in (cluster_service.answer_rack, cluster_service.answer_view):
        with pytest.raises(PeerFault, match="in no cluster"):
            await answer(keys.identity, None)


async def test_renewal_that_no_member_accepts_is_not_reported_as_done(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        await second.join(token_of(cluster, first.running().address), "n2")

        _, is_in = await second.renewer.by_token(
            token_of(cluster, first.running().address, needs_approval=True)
        )

        assert not is_in


async def test_after_a_renewal_by_an_invite_that_is_used_up_the_old_certificate_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esnode.federation.admission.ADMISSION_SECONDS", 1.5)
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        used = token_of(cluster, first.running().address, uses=1)
        keys, _ = await second.join(used, "n2")
        async with agent(tmp_path / "c") as third:
            others, _ = await third.join(token_of(cluster, first.running().address), "n3")

            with pytest.raises(PeerFault, match="this node keeps its previous certificate"):
                await third.renewer.by_token(used)

            assert load_node(node_folder(tmp_path / "c")).identity == others.identity
            await until(lambda: third.host is not None and third.host.is_accepted)
        assert keys.identity.node_id != others.identity.node_id


async def test_leave_completes_after_the_client_disconnects(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        await second.join(token_of(cluster, first.running().address), "n2")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(second.leave)
            while not has_left(tmp_path / "b" / "identity"):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()

        await until(lambda: "has left" in second.error)
        assert second.error_code == "no-cluster"
