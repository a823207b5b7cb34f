"""Keeps a taint on the node while its power gate is closed, and labels cluster members.

The taint applies in every scheduler mode and bypasses the drain guardrails: it only states that the
node has no cap, and a whole rack may boot at once.
"""

import structlog
import trio

from esnode.federation.service import ClusterService
from esnode.kubernetes.invites import MEMBER_LABEL
from esnode.power.controller import PowerController
from esnode.power.readiness import power_gate_of
from esnode.schedulers.kubernetes.api import ApiError, NodeApi
from esnode.schedulers.kubernetes.objects import taints_of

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
        self._api, self._key, self._power, self._cluster = api, key, power, cluster

    async def run(self) -> None:
        """Run until cancelled."""
        open_at, read_at, last_error = trio.current_time(), float("-inf"), ""
        while True:
            await trio.sleep(_POLL_SECONDS)
            now = trio.current_time()
            try:
                if now - read_at >= _REFRESH_SECONDS:
                    await self._api.refresh()
                    read_at = now
                is_open = power_gate_of(self._power)[0]
                open_at = now if is_open else open_at
                await self._publish(is_open, is_restarting=now - open_at < _RESTART_SECONDS)
                last_error = ""
            except ApiError as error:
                if str(error) != last_error:
                    log.warning("gate_taint_not_updated", detail=str(error))
                last_error, read_at = str(error), float("-inf")
                await trio.sleep(_RETRY_SECONDS)

    async def _publish(self, is_open: bool, *, is_restarting: bool) -> None:
        node, host = self._api.node, self._cluster.host
        is_member = (
            host is not None and host.withdrawn is None and host.peer.roster.is_local_node_admitted
        )
        is_labelled = MEMBER_LABEL in node["metadata"].get("labels", {})
        if (self._key not in taints_of(node), is_labelled) == (is_open, is_member):
            return
        if is_labelled and is_restarting and not is_open:
            return
        labels = {MEMBER_LABEL: "true" if is_member else None}
        await self._api.set_taint(self._key, None if is_open else "closed", labels=labels)
