"""Reads the script's `if` statements, to find the variables that guard an action.

In `if not self.calls: wandb.init()`, a restored counter would leave the new process without its
session. In `if step == 100: model.is_frozen = True`, the flag stands for nothing else.
"""

from __future__ import annotations

import ast
import functools
import inspect
import re
import textwrap
import types
from typing import TYPE_CHECKING, Any, NamedTuple

from .user_code import is_user_file

if TYPE_CHECKING:
    from collections.abc import Iterable

_FIRST_USE = re.compile(
    r"\bnot (?:in )?[\w.]*?(\w+)(?: |\)|$)|(?:^|and |or )[\w.]*?(\w+) == [01]\b"
)
"""Matches `not self.calls`, `key not in self.done` and `self.calls == 0`."""
_CALCULATION = re.compile(
    r"print|len|int|float|min|max|zip|range|enumerate|isinstance"
    r"|.*\.(\w+_|(named_)?parameters|modules|train|eval|no_grad|item|detach|clone|mean|std|append)"
)
"""Calls of Python and PyTorch that change only what the hook can see."""


class _Block(NamedTuple):
    """An `if` statement, or a function."""

    names: set[str]
    assigned: set[str]
    has_effects: bool
    """The block may change something that the hook cannot see."""
    is_conditional: bool
    first_use_names: set[str]
    """The variables that decide whether the block makes a call only for its effect."""


def plain_flags(values: Iterable[Any]) -> set[str]:
    """Return the variables that the job's functions assign only where they do nothing else."""
    blocks = _all_blocks(values)
    assigned = {name for block in blocks for name in block.assigned}
    return assigned.difference(*(block.assigned for block in blocks if block.has_effects))


def tied_names(unrestored: set[str], values: Iterable[Any]) -> set[str]:
    """Return the variables whose restore would make the job's functions skip or repeat a block."""
    found: set[str] = set()
    for block in _all_blocks(values):
        is_tied = block.is_conditional and unrestored & block.assigned
        found |= block.names if is_tied else block.first_use_names
    return found


def _all_blocks(values: Iterable[Any]) -> list[_Block]:
    codes = {value.__code__ for value in values if type(value) is types.FunctionType}
    own = (code for code in codes if code.co_name != "__init__" and is_user_file(code.co_filename))
    return [block for code in own for block in _blocks(code)]


@functools.lru_cache(maxsize=8192)
def _blocks(code: types.CodeType) -> list[_Block]:
    try:
        function = ast.parse(textwrap.dedent(inspect.getsource(code)))
    except (OSError, SyntaxError):
        return [_Block(set(code.co_names), set(code.co_names), True, True, set())]
    branches = [node for node in ast.walk(function) if isinstance(node, ast.If)]
    conditional = {node for branch in branches for node in ast.walk(branch)}
    returns_early = any(isinstance(branch.body[-1], ast.Return) for branch in branches)
    rest = _block(function, "", code)._replace(
        assigned=_names(set(ast.walk(function)) - conditional, ast.Store, code),
        is_conditional=returns_early,
    )
    return [rest, *(_block(branch, ast.unparse(branch.test), code) for branch in branches)]


def _block(top: ast.AST, condition: str, code: types.CodeType) -> _Block:
    nodes = list(ast.walk(top))
    effects = {node for node in nodes if _may_have_effects(node, code)}
    is_action = any(isinstance(node, ast.Expr) and node.value in effects for node in nodes)
    tested = set(map("".join, _FIRST_USE.findall(condition))) if is_action else set()
    names, assigned = (_names(nodes, use, code) for use in (ast.expr_context, ast.Store))
    return _Block(names, assigned, bool(effects), True, tested & names)


def _may_have_effects(node: ast.AST, code: types.CodeType) -> bool:
    if isinstance(node, (ast.Attribute, ast.Subscript)) and isinstance(node.ctx, ast.Store):
        owner = re.split(r"\W", ast.unparse(node))[0]
        return inspect.ismodule(getattr(inspect.getmodule(code), owner, None))  # as in `os.environ`
    return isinstance(node, ast.Call) and not _CALCULATION.fullmatch(ast.unparse(node.func))


def _names(nodes: Iterable[Any], use: type, code: types.CodeType) -> set[str]:
    """Return the attributes and variables in some nodes, without the function's local variables."""
    used = [node for node in nodes if isinstance(getattr(node, "ctx", None), use)]
    variables = {node.id for node in used if isinstance(node, ast.Name)} - set(code.co_varnames)
    return variables | {node.attr for node in used if isinstance(node, ast.Attribute)}
