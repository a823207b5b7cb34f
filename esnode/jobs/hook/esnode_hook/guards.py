"""Reads the script's functions, to find the variables that may stand for something outside it.

In `if not self.calls: wandb.init()`, a restored counter would leave the new process without its
session. In `if step == 100: model.is_frozen = True`, the flag stands for nothing else. An *effect*
is a call or an assignment that may reach beyond the state that the hook can see.
"""

from __future__ import annotations

import ast
import collections
import functools
import inspect
import linecache
import re
import sys
import textwrap
import tokenize
import types
from typing import TYPE_CHECKING, Any, NamedTuple

from .digest import base_names
from .inspection import is_instance, is_module, variables_of
from .user_code import is_user_file, user_classes

if TYPE_CHECKING:
    from collections.abc import Iterable

_COLLECTION_CHANGE = re.compile(r"add|(append|extend|pop)(left)?|update|remove|discard|clear")
_HARMLESS_METHOD = re.compile(
    r"\w+_|((named|reset)_)?parameters|(named_)?modules|children|train|eval|(un)?freeze|zero_grad"
    r"|items|keys|startswith|endswith|step|(manual_)?backward"
    r"|(load_)?state_dict|parameters_to_vector|vector_to_parameters|update_bn"
)
_HARMLESS_FUNCTION = re.compile(
    r"print|len|int|float|bool|abs|round|sum|min|max|any|all|zip|range|enumerate|sorted|isinstance"
    r"|list|set|super|self|self\.(print|log|log_dict)|warnings\.warn|logging\.(debug|info|warning)"
    r"|(torchvision\.utils\.)?save_image|copy\.deepcopy"
)
_CALCULATION = re.compile(r"(math|numpy|torch|torch\.nn\.functional)\.(?!load|from|memmap)[a-z]\w*")
"""Functions that are harmless if the script uses their result."""
# Comparisons of a counter `n` that single out its first values, and their opposites.
_AT_FIRST = re.compile(r"n (==|<=?) (-1|0|1)|n < 2|(-1|0|1) (==|>=?) n|n is None")
_LATER = re.compile(r"n (!=|>=?) (-1|0|1)|n >= 2|(-1|0|1) (!=|<=?) n|n is not None")
_FRAMEWORK_COUNTERS = {"global_step", "current_epoch"}
_CHOICES = (ast.If, ast.IfExp, ast.While, ast.BoolOp, ast.Try)
_JUMPS = (ast.Return, ast.Continue, ast.Break)


class _Block(NamedTuple):
    """An `if` statement, or a function."""

    nodes: frozenset[Any]
    read: set[str]
    assigned: set[str]
    is_conditional: bool
    guards: list[tuple[set[str], set[Any]]]
    """For each branch, the variables that limit it to a first use, and its actions."""


class Script:
    """What the job's own functions do with their variables, which are known by name."""

    def __init__(self, values: Iterable[tuple[str, Any]]) -> None:
        self._values = collections.defaultdict(list)
        self._functions = {}
        for name, value in values:
            self._values[name].append(value)
            is_function = type(value) is types.FunctionType and value.__name__ != "__init__"
            if is_function and is_user_file(value.__code__.co_filename):
                self._functions[value.__code__] = value
        self._effects: set[Any] = {None}  # see `_parse`
        self._callees: dict[types.CodeType, set[types.CodeType]] = {}
        for code in self._functions:
            self._find_effects(code)
        self._blocks = [block for code in self._functions for block in _parse(code)]
        self.assigned = {name for block in self._blocks for name in block.assigned}
        impure = [block for block in self._blocks if block.nodes & self._effects]
        # As in `if self.is_new(path): copy(path)`, where the method keeps the set.
        called = {name for block in impure if block.is_conditional for name in block.read}
        impure += [b for code in self._functions if code.co_name in called for b in _parse(code)]
        self.plain = self.assigned.difference(*(block.assigned for block in impure))
        """The variables that are assigned only in blocks without effects."""

    def harmless_names(self) -> set[str]:
        """Return the variables that are plain, or that no effect produces or depends on."""
        exposed: set[str] = set()
        readers = [code for code in self._functions if _parse(code)[0].nodes & self._effects]
        for code in readers:
            readers.extend(self._callees[code].difference(readers))
            exposed |= _parse(code)[0].read
            for node in _parse(code)[0].nodes:
                if isinstance(node, ast.Assign) and self._effects.intersection(ast.walk(node)):
                    exposed.update(map(_name, node.targets))
        return self.plain | (self.assigned - exposed)

    def tied_names(self, unrestored: set[str]) -> set[str]:
        """Return the variables whose restore would make the script skip or repeat a block."""
        found: set[str] = set()
        for block in self._blocks:
            if block.is_conditional and unrestored & block.assigned:
                found |= block.read | block.assigned
            found.update(*(names for names, actions in block.guards if actions & self._effects))
        for code, branch in self._branches_with_effects():
            # As in `if step >= self.due: renew(); self.due = step + 100`, followed by a use.
            if (_parse(code)[0].nodes - _below([branch])) & self._effects:
                found |= _triggers(branch) & self.assigned
        return found

    def deciding_names(self) -> set[str]:
        """Return the variables on which it may depend whether an effect happens."""
        found: set[str] = set()
        for code in self._functions:
            whole = _parse(code)[0]
            effects = whole.nodes & self._effects
            for choice in (node for node in whole.nodes if effects and isinstance(node, _CHOICES)):
                if any(node in effects or isinstance(node, _JUMPS) for node in ast.walk(choice)):
                    tested = _below([getattr(choice, "test", choice)])
                    found |= _uses(tested, code)[0]
                    found.update(str(n.value) for n in tested if isinstance(n, ast.Constant))
                    # A local variable may derive from anything that its function reads.
                    derived = {n.id for n in whole.nodes if _is_store(n) and hasattr(n, "id")}
                    if derived.intersection(map(_name, tested)):
                        found |= whole.read
        unread = set(self._functions)
        while called := {code for code in unread if code.co_name in found}:
            unread -= called
            found.update(*(_parse(code)[0].read for code in called))
        return found & self.assigned

    def indexed_names(self) -> set[str]:
        """Return the variables of which the script assigns single items."""
        return {
            name
            for code in self._functions
            for node in _parse(code)[0].nodes
            if isinstance(node, ast.Subscript) and _is_store(node)
            for name in _uses(_below([node.value]), code)[0]
        }

    def single_effects(self) -> list[str]:
        """Name the effects at one step or epoch, which a later attempt never has."""
        return [
            f"the effect of `if {_source(branch.test)}`"
            for _, branch in self._branches_with_effects()
            if _compared_for_equality(branch.test) & _FRAMEWORK_COUNTERS
        ]

    def _branches_with_effects(self) -> list[tuple[types.CodeType, ast.If]]:
        return [
            (code, node)
            for code in self._functions
            for node in _parse(code)[0].nodes
            if isinstance(node, ast.If) and _actions(_below(node.body)) & self._effects
        ]

    def _find_effects(self, code: types.CodeType) -> bool:
        """Record a function's effects, and return whether it has any."""
        nodes = _parse(code)[0].nodes
        if code not in self._callees:
            self._callees[code] = set()
            unused = _actions(nodes)
            self._effects.update([n for n in nodes if self._is_effect(n, code, n not in unused)])
        return bool(nodes & self._effects)

    def _is_effect(self, node: Any, code: types.CodeType, is_used: bool) -> bool:
        is_call = isinstance(node, ast.Call)
        if not is_call and not _is_store(node):
            return False
        first, dot, rest = _source(node.func if is_call else node).partition(".")
        module: Any = self._functions[code].__globals__.get(first)
        is_in_module = is_module(module) and bool(dot)
        if not is_call:  # as in `os.environ`
            return is_in_module or (is_instance(module, type) and not user_classes(module))
        owner = variables_of(module).get("__name__", first) if is_in_module else first
        name, path = _name(node.func), owner + dot + rest
        called = self._values[name]
        codes = {item.__code__ for item in called if type(item) is types.FunctionType}
        if path in (name, f"self.{name}") and codes and codes <= self._functions.keys():
            self._callees[code] |= codes
            return any(map(self._find_effects, codes))
        is_method = dot and (not is_in_module or path.startswith("torch."))
        if _HARMLESS_FUNCTION.fullmatch(path) or (is_method and _HARMLESS_METHOD.fullmatch(name)):
            return False
        if is_in_module and "(" not in rest:
            return not (is_used and _CALCULATION.fullmatch(path))
        owners = self._values[_name(getattr(node.func, "value", None))]
        if _are(owners, "Logger", "LoggerAdapter"):
            return name not in ("debug", "info", "warning", "error")
        if _are(called, "Module") or _are(owners, "list", "set", "dict", "deque"):
            return False
        tensor = getattr(sys.modules.get("torch"), "Tensor", None)
        is_arithmetic = is_used and hasattr(tensor, name) and not name.startswith("register_")
        return not (dot and (is_arithmetic or name == "append"))


def _are(values: list[Any], *classes: str) -> bool:
    return bool(values) and all(base_names(value).intersection(classes) for value in values)


_source = functools.lru_cache(maxsize=65_536)(ast.unparse)


def _function_source(code: types.CodeType) -> str:
    """Like `inspect.getsource`, whose search of all modules would import the lazy ones."""
    lines = linecache.getlines(code.co_filename)[code.co_firstlineno - 1 :]
    if not lines:
        raise OSError("no source")
    return textwrap.dedent("".join(inspect.getblock(lines)))


@functools.cache
def _parse(code: types.CodeType) -> list[_Block]:
    """Return a function's block, followed by those of its `if` statements."""
    try:
        nodes = frozenset(ast.walk(ast.parse(_function_source(code))))
    except (
        OSError,
        SyntaxError,
        tokenize.TokenError,
    ):  # the node None stands for an unknown effect
        return [_Block(frozenset([None]), set(code.co_names), set(code.co_names), True, [])]
    branches = [node for node in nodes if isinstance(node, ast.If)]
    leaving = [branch for branch in branches if isinstance(branch.body[-1], ast.Return)]
    conditional = _below(branches)
    read = _uses(nodes, code)[0]
    blocks = [_Block(nodes, read, _uses(nodes - conditional, code)[1], bool(leaving), [])]
    # A countdown reaches 0 late, and not at a first use.
    updates = (node for node in nodes if isinstance(node, ast.AugAssign))
    candidates = read - {_name(node.target) for node in updates if isinstance(node.op, ast.Sub)}
    for branch in branches:
        otherwise = _below(branch.orelse)
        if branch in leaving:
            otherwise |= {n for n in nodes if getattr(n, "lineno", 0) > branch.body[-1].lineno}
        guards = [
            (_first_use(branch.test, outcome, _uses(body, code)[1]) & candidates, _actions(body))
            for outcome, body in ((True, _below(branch.body)), (False, otherwise))
        ]
        inside = _below([branch])
        blocks.append(_Block(inside, *_uses(inside, code), True, guards))
    return blocks


def _first_use(test: ast.expr, outcome: bool, assigned: set[str]) -> set[str]:
    """Return the variables that give a test this outcome only until its branch has run."""
    if isinstance(test, ast.BoolOp):
        needs_all = isinstance(test.op, ast.And) == outcome
        # `if best is None or loss < best` begins a running minimum.
        parts = (p for p in test.values if needs_all or not _source(p).endswith(" None"))
        return {name for part in parts for name in _first_use(part, outcome, assigned)}
    if isinstance(test, ast.UnaryOp):
        return _first_use(test.operand, not outcome, assigned)
    if not isinstance(test, ast.Compare):
        return set() if outcome else {_name(test)}
    sides = test.left, test.comparators[0]
    if isinstance(test.ops[0], ast.NotIn if outcome else ast.In):
        return {_name(sides[1])}
    if isinstance(test.ops[0], ast.NotEq if outcome else ast.Eq) and all(map(_name, sides)):
        return set(map(_name, sides)) & assigned  # as in `if shard != self.shard`
    form = _AT_FIRST if outcome else _LATER
    return {_name(s) for s in sides if form.fullmatch(_source(test).replace(_source(s), "n"))}


def _compared_for_equality(test: ast.expr) -> set[str]:
    """Return the variables that must have one particular value for a test to pass."""
    if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And):
        return {name for part in test.values for name in _compared_for_equality(part)}
    if isinstance(test, ast.Compare) and isinstance(test.ops[0], (ast.Eq, ast.Is)):
        return {_name(test.left), _name(test.comparators[0])}
    return set()


def _triggers(branch: ast.If) -> set[str]:
    """Return the variables that time a branch: by a value, a period, a deadline or a last run."""
    tested = _below([branch.test])
    tests = (node for node in tested if isinstance(node, ast.Compare))
    pairs = ({_name(test.left), _name(test.comparators[0])} for test in tests)
    compared = {name for pair in pairs if all(pair) for name in pair}
    # As in `step - last > 100`. A running minimum subtracts from its variable instead.
    sums = [node for node in tested if isinstance(node, ast.BinOp)]
    intervals = {_name(node.right) for node in sums if isinstance(node.op, ast.Sub)}
    intervals |= {_name(node.left) for node in sums if isinstance(node.op, ast.Add)}
    found = _compared_for_equality(branch.test)
    found.update(map(_name, _below(node.left for node in sums if isinstance(node.op, ast.Mod))))
    for node in branch.body:
        if isinstance(node, (ast.Assign, ast.AugAssign)):
            name = _name(node.target if isinstance(node, ast.AugAssign) else node.targets[0])
            if name in intervals or (name in compared and "+" in _source(node)):
                found.add(name)
    return found


def _below(tops: Iterable[ast.AST]) -> frozenset[ast.AST]:
    return frozenset(node for top in tops for node in ast.walk(top))


def _actions(nodes: Iterable[Any]) -> set[Any]:
    """Return the unused expressions, and the targets of assignments."""
    return {n.value for n in nodes if isinstance(n, ast.Expr)}.union(filter(_is_store, nodes))


def _is_store(node: Any) -> bool:
    return isinstance(getattr(node, "ctx", None), (ast.Store, ast.Del))


def _name(node: Any) -> str:
    """Return the attribute or variable of an expression such as `len(self.rows[0])`, or ''."""
    if isinstance(node, ast.Call) and _name(node.func) == "len" and node.args:
        return _name(node.args[0])
    if isinstance(node, ast.Subscript):
        return _name(node.value)
    return getattr(node, "attr", getattr(node, "id", ""))


def _uses(nodes: frozenset[Any], code: types.CodeType) -> tuple[set[str], set[str]]:
    """Return the names that some nodes read, and those that they change, without local ones."""
    changed = set(filter(_is_store, nodes))
    methods = (node for node in nodes if isinstance(node, ast.Attribute))
    changed |= {node.value for node in methods if _COLLECTION_CHANGE.fullmatch(node.attr)}
    shared = {node for node in nodes if getattr(node, "id", None) not in code.co_varnames}
    return set(map(_name, shared - changed)) - {""}, set(map(_name, shared & changed)) - {""}
