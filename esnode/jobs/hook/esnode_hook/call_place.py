"""Finds where in the user's script a training call is made, and in which iteration of a loop.

The training hook resumes a `train()` or `fit()` call from its checkpoint after a job restarts. A
script may make several such calls, for example one per fold, and must not get one call's checkpoint
for another. The call stack and the loop variables help to tell the calls apart.
"""

from __future__ import annotations

import ast
import functools
import inspect
import linecache
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from .user_code import is_user_file

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FrameType

_COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_COMPREHENSION_FRAMES = ("<listcomp>", "<setcomp>", "<dictcomp>", "<genexpr>")
_SWEEP_PACKAGES = {"hydra", "hydra_plugins"}
_IGNORED_PACKAGES = (__package__, "fire")
"""Fire calls a script's main function once, but from a loop over its arguments."""


class Place(NamedTuple):
    """The call stack of a training call."""

    callers: list[str]
    """The script's own functions, and the lines from which they were called."""
    loop_variables: dict[str, Any]
    arguments: dict[str, Any]
    is_repeated: bool
    """The call is in a loop, which may be that of a library such as Optuna."""
    has_index: bool = False
    """A loop of the script names its iteration, with a `for` target or a counter."""
    is_sweep: bool = False
    """The only loop is that of a Hydra sweep, which passes each run its own configuration."""


def current_place(*, is_any_comprehension_a_loop: bool = False) -> Place:
    """Return the place of the call that is running.

    esnode 0.7.0 took any comprehension on the line of a call for a loop around that call.
    """
    place = Place([], {}, {}, is_repeated=False)
    looping_packages: set[str] = set()
    for frame in _frames():
        code = frame.f_code
        # The loops of this frame's function that enclose the line being executed.
        loops = [
            loop
            for loop in _loops(code.co_filename)
            if code.co_firstlineno <= loop.lineno <= frame.f_lineno <= (loop.end_lineno or 0)
            and (is_any_comprehension_a_loop or _is_running(loop, frame))
        ]
        if loops:
            looping_packages.add(str(frame.f_globals.get("__name__")).partition(".")[0])
        place = place._replace(is_repeated=place.is_repeated or bool(loops))
        if not is_user_file(code.co_filename):
            continue

        # Not the innermost line: a script may call `train()` on another line when it resumes.
        source_line = linecache.getline(code.co_filename, frame.f_lineno) if place.callers else ""
        place.callers.append(f"{code.co_name}: {source_line.strip()}")

        # Collect the function's arguments, and the variables of the enclosing loops.
        frame_locals = _locals_of(frame)
        parameters = inspect.getargs(code)
        for name in filter(None, (*parameters.args, parameters.varargs, parameters.varkw)):
            if name in frame_locals and name != "self" and name.isidentifier():
                place.arguments[f"{name} of {code.co_name}()"] = frame_locals[name]
        for name in (name for loop in loops for name in _loop_names(loop)):
            if name in frame_locals:
                place.loop_variables.setdefault(name, frame_locals[name])
        indexes = (name for loop in loops for name in _loop_names(loop, with_condition=False))
        if any(name in frame_locals for name in indexes):
            place = place._replace(has_index=True)
    return place._replace(is_sweep=bool(looping_packages) and looping_packages <= _SWEEP_PACKAGES)


def _locals_of(frame: FrameType) -> dict[str, Any]:
    """Return a frame's variables, without keeping their objects alive.

    Before Python 3.13, reading `f_locals` leaves a snapshot in a function's frame. A later
    `del model` in that function would then free no memory.
    """
    snapshot, code = frame.f_locals, frame.f_code
    variables = dict(snapshot)
    # Beside the frame, `snapshot` and the argument, the script may hold the result of `locals()`.
    is_held = sys.getrefcount(snapshot) > 3
    if code.co_flags & inspect.CO_OPTIMIZED and type(snapshot) is dict and not is_held:
        for name in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):
            snapshot.pop(name, None)
    return variables


def _is_running(loop: Any, frame: FrameType) -> bool:
    """Return whether a frame is inside a loop, which shares a line with its present instruction."""
    code = frame.f_code
    if not isinstance(loop, _COMPREHENSIONS) or code.co_name in _COMPREHENSION_FRAMES:
        return True
    # From Python 3.12 on, most comprehensions have no frame of their own.
    if not hasattr(code, "co_positions"):
        return False
    line, end_line, column, end_column = list(code.co_positions())[frame.f_lasti // 2]
    if column is None or end_column is None:  # `-X no_debug_ranges`
        return True
    starts_inside = (loop.lineno, loop.col_offset) <= (line, column)
    return bool(starts_inside and (end_line, end_column) <= (loop.end_lineno, loop.end_col_offset))


def _frames() -> Iterator[FrameType]:
    """Yield the stack from the innermost frame up to the script's top level, without the hook's."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__package__") not in _IGNORED_PACKAGES:
            yield frame
        is_script = frame.f_globals.get("__name__") == "__main__"
        frame = None if is_script and frame.f_code.co_name == "<module>" else frame.f_back


@functools.lru_cache(maxsize=64)
def _loops(path: str) -> list[Any]:
    try:
        tree = ast.parse("".join(linecache.getlines(path)))
    except (SyntaxError, ValueError):
        return []
    kinds = (ast.For, ast.While, *_COMPREHENSIONS)
    return [node for node in ast.walk(tree) if isinstance(node, kinds)]


def _loop_names(loop: Any, *, with_condition: bool = True) -> list[str]:
    """Return the variables that tell the iterations of a loop apart."""
    if isinstance(loop, ast.For):
        nodes = [loop.target]
    elif isinstance(loop, ast.While):
        counters = (node for node in ast.walk(loop) if isinstance(node, ast.AugAssign))
        nodes = [counter.target for counter in counters]
        if with_condition:
            nodes.append(loop.test)
    else:
        nodes = [generator.target for generator in loop.generators]
    return [name.id for node in nodes for name in ast.walk(node) if isinstance(name, ast.Name)]
