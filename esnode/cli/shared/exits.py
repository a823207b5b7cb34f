"""Maps the library's errors to exit codes."""

import functools
from collections.abc import Callable

from esnode.cli.shared.context import (
    EXIT_DEGRADED,
    EXIT_NOT_ALLOWED,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    fail,
)
from esnode.sdk.base.errors import EsnodeError, InvalidRequest, NotAllowed, Unreachable

_EXIT_CODES: dict[type[EsnodeError], int] = {
    InvalidRequest: EXIT_USAGE,
    Unreachable: EXIT_UNREACHABLE,
    NotAllowed: EXIT_NOT_ALLOWED,
}


def exit_code(error: EsnodeError) -> int:
    """Return the exit code for an error."""
    return _EXIT_CODES.get(type(error), EXIT_DEGRADED)


def exiting[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Wrap a function so that it prints a library error and exits."""

    @functools.wraps(function)
    def run(*arguments: P.args, **options: P.kwargs) -> R:
        try:
            return function(*arguments, **options)
        except EsnodeError as error:
            fail(*error.lines, code=exit_code(error))

    return run
