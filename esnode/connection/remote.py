"""Connects to the agent that a `--socket` URL names."""

import os

from esnode.connection import kubectl, ssh
from esnode.connection.channel import SHARED_VARIABLE, SharedChannel
from esnode.connection.policy import ConnectPolicy
from esnode.connection.relay_client import Relay


def connect(url: str, policy: ConnectPolicy) -> Relay:
    """Start a relay to the agent, or use that of the console which started this process."""
    if pipes := os.environ.pop(SHARED_VARIABLE, ""):
        return Relay(lambda may_prompt: SharedChannel(*map(int, pipes.split())), url, policy)
    return ssh.connect(url, policy) if url.startswith("ssh://") else kubectl.connect(url, policy)
