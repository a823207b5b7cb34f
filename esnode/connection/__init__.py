"""Finds an agent and connects to it, for the command line, the console and programs."""

from esnode.connection.errors import AgentNotFound, ConnectionFailed, InvalidTarget
from esnode.connection.locator import open_endpoint

__all__ = ["AgentNotFound", "ConnectionFailed", "InvalidTarget", "open_endpoint"]
