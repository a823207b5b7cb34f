"""How to reach a remote agent. Local commands need this too, so it does not import the relay."""

from typing import NamedTuple


class ConnectPolicy(NamedTuple):
    """How to make a connection."""

    may_prompt: bool = True
    seconds: int = 120
    """Time to log in. Source: sshd_config(5), the default of LoginGraceTime."""
    reconnects: bool = False
    """Whether a request after a lost connection connects again, without prompts."""
