"""Errors of power administration commands."""

from collections.abc import Iterable, Sequence

from cluster.base.ids import NodeId


class PowerCommandError(Exception):
    """A power command is invalid or cannot take effect. `lines` lists the reasons."""

    def __init__(self, *lines: str, is_usage: bool = False) -> None:
        super().__init__("; ".join(lines))
        self.lines = lines
        self.is_usage = is_usage
        """True for bad input; False if the rack's state caused the rejection."""


def raise_if_any(lines: Sequence[str], *, is_usage: bool = False) -> None:
    """Raise `PowerCommandError` with these reasons, if there are any."""
    if lines:
        raise PowerCommandError(*lines, is_usage=is_usage)


class FloorsDoNotFit(PowerCommandError):
    """A budget is too low for its floors. The caller can add what the nodes say about them."""

    def __init__(self, *lines: str, node_ids: Iterable[NodeId | None]) -> None:
        super().__init__(*lines)
        self.node_ids = frozenset(node_ids)
