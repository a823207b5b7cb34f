"""Refuses the commands that work only on a Linux node."""

import click

from cluster.base import system
from esnode.cli.shared.context import EXIT_USAGE, fail

_COMMANDS = frozenset(
    {
        "esnode.cli.demo:demo",
        "esnode.cli.node:node",
        "esnode.cli.power.calibrate:calibrate",
        "esnode.cli.power_helper:power_helper",
        "esnode.cli.simulated:simulated",
    }
)


def require_linux(ctx: click.Context, advice: str = "run it on a node") -> None:
    """Exit on Windows and macOS."""
    if not system.IS_LINUX:
        problem = system.needs_linux(f"`{ctx.command_path}`")
        fail(f"{problem}; {advice}", code=EXIT_USAGE)


def guard_command(place: str, command: click.Command) -> None:
    """Make a Linux-only command exit on this system. Its help still works."""
    if not system.IS_LINUX and place in _COMMANDS:
        command.callback = lambda **_: require_linux(click.get_current_context())
