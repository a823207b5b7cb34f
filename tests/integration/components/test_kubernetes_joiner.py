"""An agent in a pod joins the cluster with an invite token from a mounted Secret.

It finds the existing members through the Kubernetes API server.
"""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from esnode.base.clock import unix_seconds
from esnode.config import Config
from esnode.config.values import Address
from esnode.control.schedulers.kubernetes import joiner
from esnode.control.schedulers.kubernetes.invites import expiring_invite
from tests.support.harness.cluster.cluster_services import agent, token_of
from tests.support.harness.cluster.hosts import Cluster, until


class ApiServer:
    """A fake API server that has the node n2, and lists a member at 127.0.0.1."""

    settings = SimpleNamespace(node_name="n2")

    def __init__(self):
        self.labels = {"esnode/rack": "r01"}

    async def request(self, method, path, **options):
        if path.endswith("/n2"):
            return {"metadata": {"name": "n2", "labels": self.labels}}
        return {
            "items": [{"status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]}}]
        }


@asynccontextmanager
async def joining(tmp_path, monkeypatch, cluster):
    monkeypatch.setattr(joiner, "_RETRY_SECONDS", 0.05)
    monkeypatch.setattr(joiner, "_ADMISSION_SECONDS", 1.1)  # certificates are dated to the second
    monkeypatch.setattr("esnode.federation.admission.ADMISSION_SECONDS", 0.1)
    api, invites = ApiServer(), tmp_path / "invites"
    invites.mkdir()
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        await first.join(token_of(cluster, may_found=True), "n1")
        await until(lambda: first.host is not None)
        port = int(first.running().address.rpartition(":")[2])
        config = Config(
            kubernetes_invites_path=str(invites),
            cluster_bind=Address("127.0.0.1", port),
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(joiner.Joiner(config, api, second, tmp_path / "b").run)
            yield api, invites, first, second
            nursery.cancel_scope.cancel()


def is_member(service):
    return service.host is not None and service.host.peer.roster.is_local_node_admitted


async def test_reimaged_founder_reports_each_obstacle_and_joins_the_others(tmp_path, monkeypatch):
    cluster = Cluster(tmp_path / "operator")
    async with joining(tmp_path, monkeypatch, cluster) as (api, invites, _, node):
        api.labels.clear()
        (invites / "node.n2").write_text(token_of(cluster, may_found=True))
        await until(lambda: "n2 has no rack" in node.error)
        api.labels["esnode/rack"] = "R01"
        await until(lambda: "no invite for rack r01" in node.error)

        (invites / "rack.r01").write_text(token_of(cluster))

        await until(lambda: is_member(node))
        assert not node.running().keys.identity.rights.terms.may_found


async def test_node_that_was_refused_takes_the_next_invite(tmp_path, monkeypatch):
    cluster = Cluster(tmp_path / "operator")
    async with joining(tmp_path, monkeypatch, cluster) as (_, invites, first, node):
        spent = token_of(cluster, first.running().address, uses=1)
        async with agent(tmp_path / "c") as third:
            await third.join(spent, "n3")
            await until(lambda: is_member(third))
            (invites / "rack.r01").write_text(spent)
            await until(lambda: node.host is not None and node.host.last_failure is not None)
            assert not is_member(node)

            (invites / "rack.r01").write_text(token_of(cluster))

            await until(lambda: is_member(node))


@pytest.mark.parametrize(
    ("days", "warning"), [(-7, None), (-6, "rack.r01 expires at"), (1, "rack.r01 expired at")]
)
def test_invite_is_reported_in_its_last_week(tmp_path, days, warning):
    path = tmp_path / "rack.r01"
    path.write_text(token_of(Cluster(tmp_path / "operator")))  # valid for an hour

    condition = expiring_invite(path, unix_seconds() + days * 86_400)

    assert warning in condition.message if warning else condition is None


async def test_member_reports_the_invite_of_its_rack(tmp_path):
    cluster = Cluster(tmp_path / "operator")
    (tmp_path / "invites").mkdir()
    (tmp_path / "invites/rack.r01").write_text("damaged")
    config = Config(kubernetes_invites_path=str(tmp_path / "invites"))
    async with agent(tmp_path / "a") as member, trio.open_nursery() as nursery:
        await member.join(token_of(cluster, may_found=True), "n1")
        await until(lambda: is_member(member))
        watcher = joiner.Joiner(config, ApiServer(), member, tmp_path / "a")
        nursery.start_soon(watcher.run)
        await until(watcher.conditions)
        nursery.cancel_scope.cancel()

    assert "rack.r01 is invalid" in watcher.conditions()[0].message
