"""Simple mutants of a module's functions, and their installation in the running process.

A mutant replaces a function's code object in memory. No source file is written, so an interrupted
run leaves nothing behind. Module-level constants are not mutated, and a test's subprocesses run
the original code.
"""

import ast
import copy
import gc
import importlib
import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import CodeType, FunctionType

_OPPOSITE_OPERATORS = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
}
_OPPOSITE_FUNCTIONS = {"min": "max", "max": "min", "any": "all", "all": "any"}


@dataclass(frozen=True)
class Mutant:
    """One expression or statement of a module, and its replacement."""

    module: str
    original: ast.AST
    replacement: ast.AST
    statement: ast.stmt
    """The innermost statement that contains `original`."""

    def __str__(self) -> str:
        before = ast.unparse(self.original)
        after = ast.unparse(self.replacement)
        return f"{self.module}:{self.original.lineno}  `{before}` -> `{after}`"


def mutants_of(module: str) -> list[Mutant]:
    """Every mutant of the module's functions, in source order."""
    return [
        Mutant(module, node, replacement, statement)
        for node, statement in _nodes_in_functions(_parse(module), None)
        for replacement in _replacements(node)
    ]


def install(mutant: Mutant) -> None:
    """Make this process run the mutant."""
    _recompile(mutant.module, {_position(mutant.original): lambda _node: mutant.replacement})


def install_probes(mutants: list[Mutant]) -> set[int]:
    """Instrument the code without mutating it.

    Return a set that gains a mutant's index whenever its statement runs.
    """
    reached: set[int] = set()
    for module in {mutant.module for mutant in mutants}:
        indexes: dict[tuple, list[int]] = {}
        for index, mutant in enumerate(mutants):
            if mutant.module == module:
                indexes.setdefault(_position(mutant.statement), []).append(index)
        importlib.import_module(module)._reached_mutants = reached
        _recompile(module, {position: _probe(found) for position, found in indexes.items()})
    return reached


def _probe(indexes: list[int]) -> Callable[[ast.AST], list[ast.AST]]:
    record = ast.parse(f"_reached_mutants.update({indexes})").body[0]
    return lambda statement: [record, statement]


def _parse(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(importlib.import_module(module)))


def _position(node: ast.AST) -> tuple:
    return type(node), node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


def _nodes_in_functions(
    node: ast.AST, statement: ast.stmt | None
) -> Iterator[tuple[ast.AST, ast.stmt]]:
    """Each node of a function body, with its statement. Message texts are skipped."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        for child in node.body:
            yield from _nodes_in_functions(child, child)
        return
    if isinstance(node, ast.JoinedStr | ast.Assert):
        return
    if statement is not None:
        if isinstance(node, ast.stmt):
            statement = node
        yield node, statement
    for child in ast.iter_child_nodes(node):
        yield from _nodes_in_functions(child, statement)


def _replacements(node: ast.AST) -> Iterator[ast.AST]:
    match node:
        case ast.Compare(ops=operators):
            for index, operator in enumerate(operators):
                changed = copy.deepcopy(node)
                changed.ops[index] = _OPPOSITE_OPERATORS[type(operator)]()
                yield changed
        case ast.BinOp(op=ast.Add() | ast.Sub()) | ast.AugAssign(op=ast.Add() | ast.Sub()):
            changed = copy.deepcopy(node)
            changed.op = _OPPOSITE_OPERATORS[type(node.op)]()
            yield changed
        case ast.BoolOp(values=operands):
            for index in range(len(operands)):
                others = operands[:index] + operands[index + 1 :]
                yield others[0] if len(others) == 1 else ast.BoolOp(node.op, others)
        case ast.UnaryOp(op=ast.Not()):
            yield node.operand
        case ast.Constant(value=bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(value=int(value)):
            yield ast.Constant(value + 1)
        case ast.Call(func=ast.Name(id=name)) if name in _OPPOSITE_FUNCTIONS:
            changed = copy.deepcopy(node)
            changed.func.id = _OPPOSITE_FUNCTIONS[name]
            yield changed
        case ast.Expr(value=ast.Call()) | ast.Assign(targets=[ast.Attribute()]) | ast.Raise():
            yield ast.Pass()


def _recompile(module: str, edits: dict[tuple, Callable]) -> None:
    """Apply each edit to the node at its position, and give live functions the resulting code."""

    class Editor(ast.NodeTransformer):
        def visit(self, node: ast.AST):
            edit = edits.get(_position(node)) if hasattr(node, "lineno") else None
            node = self.generic_visit(node)
            return edit(node) if edit else node

    tree = ast.fix_missing_locations(Editor().visit(_parse(module)))
    path = importlib.import_module(module).__file__
    compiled = {_identity(code): code for code in _code_objects(compile(tree, path, "exec"))}
    for function in gc.get_objects():
        if type(function) is FunctionType and function.__code__.co_filename == path:
            code = compiled.get(_identity(function.__code__))
            # An existing closure cannot take code that captures other variables.
            if code is not None and code.co_freevars == function.__code__.co_freevars:
                function.__code__ = code


def _identity(code: CodeType) -> tuple[str, int]:
    return code.co_qualname, code.co_firstlineno


def _code_objects(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _code_objects(constant)
