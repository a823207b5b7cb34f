"""Options of the power commands, and wrappers of the library that exit on error."""

import dataclasses
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Self, TypeVar

import click

from cluster.base.structs import dataclass
from esnode.cli.shared._durations import seconds_of
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.exits import exiting
from esnode.readings.schemas.power import NodePowerStatus
from esnode.sdk._base import context as sdk_context
from esnode.sdk._base.session import Session

if TYPE_CHECKING:
    from cluster.rack.ledger.commands import PowerCommand
    from cluster.rack.units import PowerDomainId
    from esnode.client import AgentEndpoint
    from esnode.power.admin.inventory import InventoryDomain

Command = TypeVar("Command", bound=Callable[..., Any])


def with_wait(command: Command) -> Command:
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
    from esnode.power.admin.quantities import BadQuantity, read_watts

    try:
        return read_watts(text)
    except BadQuantity as error:
        fail(f"{name} {error}", code=EXIT_USAGE)


def watts_or_none(name: str, text: str | None) -> int | None:
    """Parse an optional command-line value in watts."""
    return None if text is None else watts_option(name, text)


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerContext(sdk_context.PowerContext):
    """A snapshot of the cluster state."""

    @exiting
    def known_of(self, domain_id: "PowerDomainId") -> "InventoryDomain":
        """Return the state of a power domain; exit if the agent is not a member."""
        return self.member_domain(domain_id)

    @classmethod
    def _of(cls, context: sdk_context.PowerContext) -> Self:
        fields = dataclasses.fields(context)
        return cls(**{field.name: getattr(context, field.name) for field in fields})


@exiting
def read_power(endpoint: "AgentEndpoint") -> NodePowerStatus:
    """Fetch the agent's power document; exit if the agent is too old."""
    return sdk_context.read_power(endpoint)


read_rack_power = exiting(sdk_context.read_rack_power)


@exiting
def sign(session: Session, context: sdk_context.PowerContext, command: "PowerCommand") -> list[str]:
    """Sign and submit a command; exit if the log has changed since the snapshot."""
    from esnode.sdk._base.errors import LOG_CHANGED, LogChanged
    from esnode.sdk._base.plan import Run

    if session.read_log().log.heads != context.log.log.heads:
        raise LogChanged(LOG_CHANGED)
    run = Run(session, 0)
    run.append_power("record", command, context)
    return run.records
