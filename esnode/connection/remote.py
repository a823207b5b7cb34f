"""Connects to the agent that a `--socket` URL names."""

import os

from esnode.connection import kubectl, ssh
from esnode.connection.channel import SHARED_VARIABLE, SharedChannel
from esnode.connection.errors import InvalidTarget
from esnode.connection.relay_client import Relay


def connect(url: str, *, reconnect: bool = False) -> Relay:
    """Start a relay to the agent, or use that of the console which started this process."""
    if descriptor := os.environ.pop(SHARED_VARIABLE, ""):
        return Relay(lambda may_prompt: SharedChannel(int(descriptor)), url)
    if url.startswith("ssh://"):
        return ssh.connect(url, reconnect=reconnect)
    if url.startswith("kubernetes://"):
        return kubectl.connect(url, reconnect=reconnect)
    raise InvalidTarget(
        "--socket takes a path, ssh://[USER@]HOST[:PORT][/SOCKET] or "
        "kubernetes://NAMESPACE[/NODE]; for an HTTP address, use --agent"
    )
