"""Keeps a taint on the node while its power gate is closed, and labels cluster members.

The *power gate* is closed while the node must not take work, because it has no power cap in force
yet. The taint keeps new pods away meanwhile.

The taint applies in every scheduler mode, and bypasses the limits on automatic drains: it only
states a fact, and a whole rack may boot at once.
"""

import structlog
import trio

from esnode.control.schedulers.kubernetes.api import ApiError, NodeApi
from esnode.control.schedulers.kubernetes.invites import MEMBER_LABEL
from esnode.control.schedulers.kubernetes.objects import taints_of
from esnode.federation.service import ClusterService
from esnode.power.node.controller import PowerController
from esnode.power.node.readiness import power_gate_of

log = structlog.get_logger("esnode.scheduler")

_POLL_SECONDS = 2.0
_REFRESH_SECONDS = 60.0
_RETRY_SECONDS = 10.0
_RESTART_SECONDS = 20.0
"""A member's gate closes briefly whenever its agent restarts, which needs no taint."""


class GateTaint:
    """Writes to the API server only when the gate or the membership has changed."""

    def __init__(
        self, api: NodeApi, key: str, power: PowerController, cluster: ClusterService
    ) -> None:
        self._api = api
        self._key = key
        self._power = power
        self._cluster = cluster

    async def run(self) -> None:
        """Run until cancelled."""
        open_at = trio.current_time()
        read_at = float("-inf")
        last_error = ""
        while True:
            await trio.sleep(_POLL_SECONDS)
            now = trio.current_time()
            try:
                if now - read_at >= _REFRESH_SECONDS:
                    await self._api.refresh()
                    read_at = now
                is_open, _ = power_gate_of(self._power)
                if is_open:
                    open_at = now
                await self._publish(is_open, is_restarting=now - open_at < _RESTART_SECONDS)
                last_error = ""
            except ApiError as error:
                if str(error) != last_error:
                    log.warning("gate_taint_not_updated", detail=str(error))
                last_error = str(error)
                read_at = float("-inf")  # read the node again before the next attempt
                await trio.sleep(_RETRY_SECONDS)

    async def _publish(self, is_open: bool, *, is_restarting: bool) -> None:
        """Update the node's taint and its member label, if either is out of date."""
        node = self._api.node
        host = self._cluster.host
        is_member = (
            host is not None and host.withdrawn is None and host.peer.roster.is_local_node_admitted
        )
        is_labelled = MEMBER_LABEL in node["metadata"].get("labels", {})
        is_tainted = self._key in taints_of(node)
        # Nothing has changed if the node is tainted exactly while the gate is closed.
        if is_tainted != is_open and is_labelled == is_member:
            return

        # A member's gate is closed for a moment while its agent restarts. Do not taint the node for
        # that.
        if is_labelled and is_restarting and not is_open:
            return
        labels = {MEMBER_LABEL: "true" if is_member else None}
        await self._api.set_taint(self._key, None if is_open else "closed", labels=labels)
