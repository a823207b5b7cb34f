"""Errors of finding and reaching an agent. Those of a request are in `esnode.client`."""

from esnode.client import AgentUnreachable


class InvalidTarget(ValueError):
    """The options or settings do not name a usable agent address."""


class AgentNotFound(AgentUnreachable):
    """No reachable agent uses the given state directory."""


class ConnectionFailed(AgentUnreachable):
    """`ssh` or `kubectl` could not connect, or lost its connection. The agent may be healthy."""
