"""Options of the power commands, and wrappers of the library that exit on error."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.exits import exiting
from esnode.model.documents.power import NodePowerStatus
from esnode.sdk.base import context as sdk_context

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


def with_wait[Command: Callable[..., Any]](command: Command) -> Command:
    """Add --wait."""
    return click.option(
        "--wait",
        default="20s",
        callback=_check_wait,
        show_default=True,
        metavar="TIME",
        help="How long to wait for the change to take effect; 0s returns at once.",
    )(command)


def _check_wait(ctx: click.Context, parameter: click.Parameter, text: str) -> str:
    """Reject a bad duration before anything is signed."""
    seconds_of("--wait", text)
    return text


def watts_option(name: str, text: str) -> int:
    """Parse a command-line value in watts, or exit with a usage error."""
    from esnode.power.budgets.quantities import BadQuantity, read_watts

    try:
        return read_watts(text)
    except BadQuantity as error:
        fail(f"{name} {error}", code=EXIT_USAGE)


def watts_or_none(name: str, text: str | None) -> int | None:
    """Parse an optional command-line value in watts."""
    return None if text is None else watts_option(name, text)


@exiting
def read_power(endpoint: AgentEndpoint) -> NodePowerStatus:
    """Fetch the agent's power document; exit if the agent is too old."""
    return sdk_context.read_power(endpoint)


read_rack_power = exiting(sdk_context.read_rack_power)
