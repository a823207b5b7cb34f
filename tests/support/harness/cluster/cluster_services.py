"""Agents' cluster services, running in this process."""

import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import trio
import trio.lowlevel

from cluster.base.ids import RackId
from cluster.identity.enrolment import InviteOptions, issue_invite
from cluster.identity.tokens import format_token
from cluster.status.model import NodeState
from esnode.config import Config
from esnode.config.values import Address
from esnode.federation.service import ClusterService
from tests.support.harness.cluster.hosts import Cluster, unix_seconds

STATE = NodeState(agent_version="0.13.0", power_draw_watts=500.0, power_draw_age_seconds=0.0)


def token_of(
    cluster: Cluster,
    *seeds: str,
    rack: str = "r01",
    may_found: bool = False,
    uses: int | None = None,
    **options: bool,
) -> str:
    asked = InviteOptions(
        rack=RackId(rack),
        ttl_seconds=3600,
        may_found=may_found,
        uses=1 if may_found else uses,
        **options,  # type: ignore[arg-type]  # truths
    )
    token = issue_invite(
        cluster.authority,
        asked,
        seeds=seeds,
        now_unix_seconds=unix_seconds(),
        random_bytes=secrets.token_bytes,
    )
    return format_token(token)


@asynccontextmanager
async def agent(folder: Path, *, port: int = 0) -> AsyncIterator[ClusterService]:
    os.makedirs(folder, exist_ok=True)
    config = replace(Config(), cluster_bind=Address("127.0.0.1", port))
    cluster_service = ClusterService(state_folder=folder, config=config, agent_version="0.13.0")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster_service.run)
        nursery.start_soon(send_forever, cluster_service)
        await trio.lowlevel.checkpoint()
        yield cluster_service
        nursery.cancel_scope.cancel()


async def send_forever(cluster_service: ClusterService) -> None:
    while True:
        cluster_service.publish(lambda: STATE)
        await trio.sleep(0.2)
