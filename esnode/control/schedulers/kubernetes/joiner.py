"""Joins the esnode cluster automatically, for an agent that runs as a Kubernetes pod.

An *invite* is a token that lets a node join one rack; the invites are mounted from a Secret. Its
*seeds* are addresses of members to contact. An invite that *may found* also lets the first node
start the cluster. An *issuer* is the credential with which a rack's nodes renew their certificates.
Joining is retried until it succeeds, and meanwhile the agent keeps the GPUs at their lowest power
limits.
"""

import secrets
from functools import partial
from pathlib import Path

import structlog
import trio

from cluster.base.errors import PeerFault
from cluster.base.files import CredentialsError, node_folder
from cluster.base.structs import replace
from cluster.identity.enrolment import open_invite
from cluster.identity.tokens import SEEDS_MAX, InviteToken, format_token
from cluster.node.host import ClusterHost
from cluster.node.lifecycle import is_node, renew_local_node
from cluster.status.conditions import Condition
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.config import Config
from esnode.control.schedulers.kubernetes.client import KubernetesClient, KubernetesError
from esnode.control.schedulers.kubernetes.invites import (
    expiring_invite,
    find_members,
    secret_files,
    select_invite,
)
from esnode.federation.service import ClusterService

log = structlog.get_logger("esnode.cluster")

_RETRY_SECONDS = 5.0
_ADMISSION_SECONDS = 60.0
"""A node that no member has admitted by then reads its invite again and picks other seeds."""
_FORBIDDEN = 403


class Joiner:
    """Enrols a node without an identity. A node that left or was removed stays out."""

    def __init__(
        self, config: Config, client: KubernetesClient, cluster: ClusterService, state_folder: Path
    ) -> None:
        self._config = config
        self._client = client
        self._cluster = cluster
        self._invites = Path(config.kubernetes_invites_path or "")
        self._identity = node_folder(state_folder)
        self._retry_at: float | None = None
        self._issuer = ""
        """The content of the issuer file that was last installed."""
        self._error = ""
        self._expiry: Condition | None = None

    def conditions(self) -> list[Condition]:
        """Return a warning if the invite of this node's rack is about to expire."""
        return [self._expiry] if self._expiry else []

    def problem(self) -> str:
        """Say why a node that is in no cluster has failed to join one."""
        is_outside = self._error and self._cluster.host is None
        return f"The node cannot join its cluster: {self._error}" if is_outside else ""

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            try:
                await self._step()
                self._error = ""
            except (PeerFault, KubernetesError, CredentialsError, BadDocument) as error:
                if str(error) != self._error:
                    log.warning("join_failed", detail=str(error))
                self._error = str(error)
                if self._cluster.error_code == "no-cluster":
                    self._cluster.error = f"this agent cannot join yet and keeps retrying: {error}"
            await trio.sleep(_RETRY_SECONDS)

    async def _step(self) -> None:
        """Check the invite's expiry, then join, enrol again or install a changed issuer."""
        host = self._cluster.host
        files = await trio.to_thread.run_sync(secret_files, self._invites)
        invite = files.get(f"rack.{host.keys.identity.rack}") if host else None
        if invite:
            self._expiry = await trio.to_thread.run_sync(expiring_invite, invite, unix_seconds())
        else:
            self._expiry = None
        if not files:
            return
        if host is None:
            if not await trio.to_thread.run_sync(is_node, self._identity):
                token = format_token(await self._invite())
                await self._cluster.join(token, self._client.settings.node_name)
        elif not host.peer.roster.is_local_node_admitted:
            await self._enrol_again(host)
        elif path := files.get(f"issuer.{host.keys.identity.rack}"):
            text = await trio.to_thread.run_sync(read_file, path)
            if text != self._issuer:
                await self._cluster.renewer.install(text)
                self._issuer = text

    async def _invite(self) -> InviteToken:
        """Select this node's invite, and add the cluster's current members to its seeds."""
        client = self._client
        config = self._config
        node = await client.request("GET", f"/api/v1/nodes/{client.settings.node_name}")
        select = partial(
            select_invite,
            self._invites,
            node,
            config.kubernetes_rack_label,
            now_unix_seconds=int(unix_seconds()),
        )
        await trio.to_thread.run_sync(partial(select, may_found=True))  # fails before any listing
        try:
            members = await find_members(client, config.cluster_bind.port)
        except KubernetesError as error:
            if error.status != _FORBIDDEN:
                raise
            members = ()  # with read-only access, the invite must name its seeds
        token = await trio.to_thread.run_sync(partial(select, may_found=not members))
        seeds = tuple(dict.fromkeys((*members, *token.seeds)))[:SEEDS_MAX]
        if not (seeds or config.cluster_seeds or open_invite(token).rights.terms.may_found):
            raise PeerFault("the invite names no seed, and no other node is a member yet")
        return replace(token, seeds=seeds)

    async def _enrol_again(self, host: ClusterHost) -> None:
        """Replace an invite that has expired or was revoked, or seeds that have gone."""
        if host.withdrawn is not None or host.keys.identity.rights.terms.needs_approval:
            return
        now = trio.current_time()
        if self._retry_at is None:
            self._retry_at = now + _ADMISSION_SECONDS
        if now < self._retry_at:
            return
        self._retry_at = None
        invite = open_invite(await self._invite())
        async with self._cluster.changing:
            renew_local_node(
                self._identity,
                invite,
                now_unix_seconds=int(unix_seconds()),
                random_bytes=secrets.token_bytes,
            )
        self._cluster.begin_anew()
