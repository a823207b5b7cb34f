"""No regular expression of the product backtracks so much that a line of text could stall it.

A match holds the interpreter's lock, so a slow one stops every thread of an agent.
"""

import ast
import builtins
import importlib
import math
import random
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.architecture.source_files import files, name_of, text_of, tree_of
from tests.support.harness.pattern_steps import CountedPattern
from tests.support.harness.slow_cases import seeds

METHODS = {
    "match": "match",
    "fullmatch": "fullmatch",
    **dict.fromkeys(("search", "sub", "subn", "split", "findall", "finditer"), "search"),
}
DEGREE_MAX = 2.4
"""Quadratic, with room for noise. Most searches are: they try every start in a long word."""
EXPONENTIAL = r"(?:\w+=\S*\s*)*"


class Namespace(dict):
    """A module's names. A local variable stands for a word, such as an escaped name."""

    def __missing__(self, name):
        return getattr(builtins, name, "name")


def re_function(node: ast.AST) -> str:
    """Return the function if the node is a call such as `re.search(...)`."""
    match node:
        case ast.Call(func=ast.Attribute(value=ast.Name("re"), attr=function)):
            return function if function in (*METHODS, "compile") else ""
    return ""


def pattern_expressions(node: ast.AST, lines: list[str]) -> Iterator[tuple[ast.expr, ast.AST]]:
    """Yield each first argument of `re` with its call, and each other raw string with itself."""
    if re_function(node):
        yield node.args[0], node
    elif isinstance(node, ast.Constant | ast.JoinedStr | ast.BinOp) and has_raw_string(node, lines):
        yield node, node
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from pattern_expressions(child, lines)
        return
    for argument in getattr(node, "args", ())[1:]:
        yield from pattern_expressions(argument, lines)


def has_raw_string(node: ast.expr, lines: list[str]) -> bool:
    if isinstance(node, ast.BinOp):
        return has_raw_string(node.left, lines) or has_raw_string(node.right, lines)
    start = lines[node.lineno - 1].encode()[node.col_offset :]
    return bool(re.match(rb"""r[bf]?["']""", start))


def patterns_in(path: Path) -> Iterator[tuple[str, re.Pattern, str]]:
    """Yield the place, the pattern and the method. A method that is not evident is `search`."""
    text, tree = text_of(path), tree_of(path)
    assigned = {node.value: node.targets[0] for node in tree.body if isinstance(node, ast.Assign)}
    for expression, user in pattern_expressions(tree, text.split("\n")):
        names = Namespace()
        if not isinstance(expression, ast.Constant):
            names |= vars(importlib.import_module(name_of(path)[:-3].replace("/", ".")))
        call = ast.unparse(user) if user is not expression else ""
        flags = sum({getattr(re, flag) for flag in re.findall(r"\bre\.([A-Z]+)\b", call)})
        try:
            pattern = re.compile(eval(ast.unparse(expression), {}, names), flags)
        except AttributeError, KeyError, TypeError, re.PatternError:
            continue  # a replacement, or an entry of a table, whose raw strings are yielded too
        used = [re_function(user)]
        if user in assigned:
            used = re.findall(rf"\b{ast.unparse(assigned[user])}\.(\w+)", text)
        for method in sorted({METHODS[one] for one in used if one in METHODS} or {"search"}):
            yield f"{name_of(path)}:{expression.lineno}", pattern, method


@cache
def product_patterns() -> tuple[tuple[str, re.Pattern, str], ...]:
    paths = [path for path in files("esnode", "cluster") if re.search(r"\bre\.", text_of(path))]
    return tuple(found for path in paths for found in patterns_in(path))


def worst_text(pattern: re.Pattern, method: str, seed: int) -> str:
    """Return a text whose steps grow faster than `DEGREE_MAX` allows; empty if none is found."""
    counted = CountedPattern(pattern, method)
    chance = random.Random(f"{seed} {pattern.pattern!a}")
    for attack in dict.fromkeys(attack for _ in range(4) for attack in counted.attacks(chance)):
        # The longer texts tell growth from a threshold, as of `{20,}`.
        if all(counted.degree(attack, count) > DEGREE_MAX for count in (3, 12)):
            return attack.text(4)
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
def test_no_pattern_takes_more_than_quadratic_time(seed):
    slow = {
        place: text
        for place, pattern, method in product_patterns()
        if (text := worst_text(pattern, method, seed))
    }

    assert len(product_patterns()) > 500
    assert not slow


@pytest.mark.parametrize(
    ("source", "is_slow"),
    [
        (EXPONENTIAL, True),
        (r"(a|aa)+b", True),
        (r"\s*(.*?)\s*x", True),
        (r"(?:\w+=\S*\s*)*+", False),
        (r"\w+ *= *(.+)", False),
    ],
)
def test_the_search_finds_known_slow_patterns(source, is_slow):
    assert bool(worst_text(re.compile(source), "fullmatch", 1)) == is_slow


@pytest.mark.parametrize("seed", seeds(1))
def test_the_step_counter_matches_what_re_matches(seed):
    chance = random.Random(seed)
    for source in EXPONENTIAL, r"(?m)^a*?(?!b)(?>b|c+)*$", r"(a*)*b{2,3}|(?<=a)\b\s++(?=c)":
        pattern = re.compile(source)
        for _ in range(100):
            text = "".join(chance.choices("abc= \n", k=chance.randint(0, 8)))
            for method in "match", "fullmatch":
                spans, steps = CountedPattern(pattern, method).run(text)
                match = getattr(pattern, method)(text)
                assert steps < math.inf
                assert spans == ([match.span()] if match else []), (source, text)
