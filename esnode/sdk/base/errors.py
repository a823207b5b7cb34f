"""The library's errors, and the translation of those of the layers below it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from esnode.client import AgentRefused
    from esnode.sdk.base.outcome import Outcome

LOG_CHANGED = (
    "the operator log changed since the preview; this command was not applied, run it again"
)


class EsnodeError(Exception):
    """The base of every error of the library."""

    def __init__(self, *lines: str) -> None:
        super().__init__("; ".join(lines))
        self.lines = lines
        """One line for each reason."""
        self.outcome: Outcome | None = None
        """If `Operator.apply` raised the error: what the agent had accepted by then."""


class InvalidRequest(EsnodeError):
    """An argument or a setting is invalid, or names something that does not exist."""


class Rejected(EsnodeError):
    """The present state of the cluster does not permit the request."""


class NotAllowed(EsnodeError):
    """The key's role or lifetime, or the user's access to a socket or file, is insufficient."""


class Unreachable(EsnodeError):
    """An agent did not answer, or is too old for the request."""


class LogChanged(EsnodeError):
    """A conflicting change was signed after the plan was made. Plan again."""


class TimedOut(EsnodeError):
    """The effect was not observed in time. Whatever the agent accepted stays in force."""


class Incomplete(EsnodeError):
    """The change ran to its end, but missed some or all of its goal."""


def translate(error: Exception) -> EsnodeError | None:
    """Return the library's error for an expected failure; None for a programming error."""
    from cluster.base.errors import PeerFault
    from cluster.base.files import CredentialsError
    from esnode.base.state_dir import StateUnusable
    from esnode.client import AgentForbids, AgentRefused, AgentUnreachable
    from esnode.config.load import ConfigError
    from esnode.connection import InvalidTarget
    from esnode.power.budgets.errors import PowerCommandError

    match error:
        case EsnodeError():
            return error
        case AgentForbids():
            return NotAllowed(str(error))
        case AgentRefused():
            is_old = error.status == 404 and not error.code
            advice = "; the agent is too old for this command: update it" if is_old else ""
            return _refusal_class(error)(f"{error}{advice}")
        case AgentUnreachable():
            return Unreachable(str(error))
        case PowerCommandError():
            return (InvalidRequest if error.is_usage else Rejected)(*error.lines)
        case ConfigError():
            return InvalidRequest(*error.problems)
        case PeerFault() | InvalidTarget():
            return InvalidRequest(str(error))
        case CredentialsError() | StateUnusable():
            is_forbidden = isinstance(error.__context__, PermissionError)
            return (NotAllowed if is_forbidden else Rejected)(str(error))
        case _:
            return None


def _refusal_class(error: "AgentRefused") -> type[EsnodeError]:
    """Choose the library's error for an agent's refusal, by its error code or HTTP status."""
    if error.code in ("no-cluster", "withdrawn", "refused", "bad-order"):
        return InvalidRequest
    if error.code == "cluster-unavailable":  # the agent itself is reachable
        return Rejected
    if error.code == "starting":
        return Unreachable
    # Status 0 is a response that could not be understood, and a 404 without a code is a route that
    # an older agent lacks.
    if error.status == 0 or (error.status in (404, 502, 503, 504) and not error.code):
        return Unreachable
    return InvalidRequest if error.status == 404 else Rejected


@contextmanager
def translated() -> Iterator[None]:
    """Raise expected failures as the library's errors."""
    try:
        yield
    except Exception as error:
        known = translate(error)
        if known is None or known is error:
            raise
        raise known from error


@contextmanager
def parsing_response(shown: str) -> Iterator[None]:
    """Turn a missing or mistyped field of a response into `AgentRefused`."""
    from esnode.client import AgentRefused

    try:
        yield
    except KeyError, IndexError, TypeError, AttributeError:
        raise AgentRefused(
            f"cannot parse the response from {shown}; the agent may run another version"
        ) from None
