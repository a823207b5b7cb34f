"""Options of the commands that change a rack's slots or margin."""

from collections.abc import Callable
from typing import Any

import click

TIMEOUT = "60s"


def with_change_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add --dry-run and --timeout."""
    timeout = click.option(
        "--timeout",
        default=TIMEOUT,
        show_default=True,
        metavar="TIME",
        help="How long to wait for every node to lower its cap.",
    )
    dry_run = click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
    return dry_run(timeout(command))
