"""Base exceptions.

Peer faults are counted and the input is dropped. Programming errors end the process, which restarts
in a safe state. Expected rejections are values: see `cluster.identity.refusals`.
"""


class PeerFault(Exception):
    """External input is invalid. The message is a single line without secrets."""


class Malformed(PeerFault):
    """Input cannot be parsed."""


class Misuse(Exception):
    """A programming error: the caller violated a precondition."""
