"""Maps the library's errors to exit codes."""

import functools
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from esnode.cli.shared.context import (
    EXIT_DEGRADED,
    EXIT_NOT_ALLOWED,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    fail,
)
from esnode.sdk.base.errors import EsnodeError, InvalidRequest, NotAllowed, Unreachable

_P = ParamSpec("_P")
_R = TypeVar("_R")
_EXIT_CODES: dict[type[EsnodeError], int] = {
    InvalidRequest: EXIT_USAGE,
    Unreachable: EXIT_UNREACHABLE,
    NotAllowed: EXIT_NOT_ALLOWED,
}


def exit_code(error: EsnodeError) -> int:
    """Return the exit code for an error."""
    return _EXIT_CODES.get(type(error), EXIT_DEGRADED)


def exiting(function: Callable[_P, _R]) -> Callable[_P, _R]:
    """Wrap a function so that it prints a library error and exits."""

    @functools.wraps(function)
    def run(*arguments: _P.args, **options: _P.kwargs) -> _R:
        try:
            return function(*arguments, **options)
        except EsnodeError as error:
            fail(*error.lines, code=exit_code(error))

    return run
