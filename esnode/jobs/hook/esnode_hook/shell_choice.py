"""Chooses which of the shells above a training are suspended while it saves for a stop.

This module runs in the agent and in `esnode instrument`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from . import bash_traps, process_tree, shell_pipes

if TYPE_CHECKING:
    import signal
    from collections.abc import Collection, Sequence


def shells_to_suspend(
    shells: Sequence[int], trainings: Collection[int], stop_signal: signal.Signals
) -> list[int]:
    """Leave out each shell whose suspension would do more harm than its next command."""
    # The training's exit code must travel up to these shells, through every shell below them.
    awaiting_code = {shell for shell in shells if bash_traps.would_see_success(shell, stop_signal)}
    return [
        shell
        for shell in shells
        if awaiting_code.isdisjoint([shell, *process_tree.ancestors(shell)])
        and not shell_pipes.feeds(shell, trainings)
    ]
