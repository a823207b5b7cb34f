"""Reads the public documents of any member, through the control socket of one agent."""

from typing import NamedTuple

from esnode.client import TIMEOUT_SECONDS, AgentEndpoint, AgentRefused
from esnode.client.routes import fetch
from esnode.model.routes.route import Query, Route
from esnode.power.budgets.inventory import InventoryNode


class NodeReader(NamedTuple):
    """`endpoint` answers for its own node, and `socket` relays requests to the others."""

    endpoint: AgentEndpoint
    socket: AgentEndpoint | None
    machine: InventoryNode

    def __call__[Document](
        self,
        route: Route[Document],
        *segments: str,
        query: Query | None = None,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> Document:
        """Fetch a document from the node, as `fetch` does."""
        endpoint, node_id = self.path_to_node()
        return fetch(
            endpoint,
            route,
            *segments,
            query=query,
            node_id=node_id,
            timeout_seconds=timeout_seconds,
        )

    def path_to_node(self) -> tuple[AgentEndpoint, str | None]:
        """Return the agent to ask, and the ID of the node if that agent must relay."""
        if self.machine.is_queried:
            return self.endpoint, None
        if not self.machine.is_reporting:
            raise AgentRefused("not reporting")
        if self.socket is None:
            raise AgentRefused("other nodes cannot be read with --agent")
        return self.socket, self.machine.node_id.hex()
