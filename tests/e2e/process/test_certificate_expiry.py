"""A node's certificate expires while its agent runs.

The node keeps its power cap but gets no jobs, until a node that may issue certificates renews it.
"""

import random
from contextlib import ExitStack

import pytest

from cluster.base.ids import RackId
from cluster.identity.credentials import load_operator, save_issuer
from cluster.identity.enrolment import InviteOptions, issue_invite
from cluster.identity.templates import INVITE_LIFETIME_DAYS
from cluster.identity.tokens import format_token
from esnode.base.clock import unix_seconds
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = [pytest.mark.process, pytest.mark.slow]
LIFETIME_SECONDS = INVITE_LIFETIME_DAYS * 86_400


def join_with_expiry_in(seconds, rack, tmp_path):
    (folder,) = (path.parent for path in tmp_path.rglob("authority.key"))
    address = rack.agents["gpu-01"].get("/v1/cluster").json()["nodes"][0]["address"]
    rack.start("gpu-03")
    token = issue_invite(
        load_operator(folder).authority_keys,
        InviteOptions(rack=RackId("r01"), ttl_seconds=LIFETIME_SECONDS),
        seeds=[address],
        now_unix_seconds=int(unix_seconds()) - LIFETIME_SECONDS + seconds,
        random_bytes=random.Random(1).randbytes,
    )
    (tmp_path / "old").write_text(format_token(token))
    rack.run("cluster", "join", "--name=gpu-03", f"--token-file={tmp_path}/old", on="gpu-03")
    rack.names += ("gpu-03",)


def test_expired_node_keeps_its_cap_and_gets_no_jobs(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.names = ("gpu-01", "gpu-02")
        rack.form()
        issuer = rack.run("cluster", "issuer", "make", "--rack", "r01")
        save_issuer(rack.state_dir("gpu-01") / "identity", issuer.encode())
        join_with_expiry_in(45, rack, tmp_path)
        rack.create_budget()
        job = rack.submit("gpu-01")
        status = rack.agents["gpu-01"]
        wait_until(
            lambda: "certificate-ended" in status.get("/v1/cluster").text, seconds=90, why="expiry"
        )

        refusal = rack.run("migrate", "counter", "--to", "gpu-03", code=1, with_stderr=True)

        assert "certificate has expired" in " ".join(refusal.split())
        assert rack.running_at(job) == ["gpu-01"]
        assert rack.grade("gpu-01") == "A"
        rack.run("power", "gate", on="gpu-03")


def test_first_issuer_warns_of_expired_nodes_and_renews_them(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.names = ("gpu-01",)
        rack.form()
        join_with_expiry_in(20, rack, tmp_path)

        def certificate():
            nodes = rack.agents["gpu-01"].get("/v1/cluster").json()["nodes"]
            return next((node["certificate"] for node in nodes if node["name"] == "gpu-03"), {})

        wait_until(lambda: certificate().get("validity") == "ended", seconds=60, why="expiry")
        assert "work" in certificate()["roles"]
        (tmp_path / "issuer").write_text(rack.run("cluster", "issuer", "make", "--rack", "r01"))

        printed = rack.run("cluster", "issuer", "install", f"{tmp_path}/issuer", with_stderr=True)

        assert "gets no jobs from its peers: gpu-03." in " ".join(printed.split())
        rack.run("cluster", "renew", on="gpu-03")
        wait_until(lambda: certificate()["validity"] == "current", seconds=30, why="renewal")
