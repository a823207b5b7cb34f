"""Recognizes a job that is one part of a training on several nodes. No I/O.

The parts meet at one port, which is the launcher's default unless the user names one. A free port
for each job would keep them apart.
"""

import re
from collections.abc import Mapping

_VALUE = r"""["']?([^\s"';]{1,200})"""
_COUNT = re.compile(r"(?:--(?:nnodes?|num[_-]machines)[= ]+|\bPET_NNODES=)" + _VALUE)
_COUNT_BESIDE_RANK = re.compile(r"num[_-]nodes[= ]+" + _VALUE)
"""Without a rank, this may as well be the size of a graph."""
_RANK = re.compile(r"--(?:node|machine)[_-]rank\b|\bNODE_RANK=")
_WORLD_SIZE = re.compile(r"\bWORLD_SIZE=" + _VALUE)
_VARIABLE = re.compile(r"\$\{?(\w+)(?::?[-=](.*))?\}|\$(\w+)")
_LAUNCH_VARIABLES = ("PET_NNODES", "NODE_RANK", "RANK", "WORLD_SIZE", "MASTER_PORT")
_COUNTS_MAX = 20
_EXPANSIONS_MAX = 50
_ONE_NODE = frozenset(("1", "1:1"))


def spans_several_nodes(code: str, environment: Mapping[str, str]) -> bool:
    """Judge a command line or shell code. A count that cannot be evaluated means several."""
    return not _node_counts(code, environment) <= _ONE_NODE


def is_node_count_unknown(code: str, environment: Mapping[str, str]) -> bool:
    """Return whether `spans_several_nodes` only assumes several nodes."""
    counts = _node_counts(code, environment)
    are_numbers = all(re.fullmatch(r"[\d:]+", count) for count in counts)
    return not (counts <= _ONE_NODE or (are_numbers and counts.isdisjoint(_ONE_NODE)))


def _node_counts(code: str, environment: Mapping[str, str]) -> set[str]:
    """Return the values that the count may have. Any text but a number is an unknown value."""
    given = (f"{name}={environment[name]}" for name in _LAUNCH_VARIABLES if name in environment)
    code = "\n".join((code, *given))
    needs_own_port = re.search(r"\$(MASTER_PORT\b|\{MASTER_PORT\})", code)
    if needs_own_port and not re.search(r"\bMASTER_PORT:?=", code):
        return set()
    counts = _COUNT.findall(code)
    if not counts and re.search(r"\bRANK=", code):  # each job is one rank, without a launcher
        counts = _WORLD_SIZE.findall(code)
    if not counts and _RANK.search(code):
        counts = _COUNT_BESIDE_RANK.findall(code)
        if not counts:  # torchrun's default is one node; the others may have it in a file
            return set() if "torchrun" in code else {""}
    return _expanded(counts[:_COUNTS_MAX], code, environment)


def _expanded(counts: list[str], code: str, environment: Mapping[str, str]) -> set[str]:
    """Follow `$NAME` and `${NAME:-DEFAULT}` to the environment, and to every assignment."""
    values = set()
    waiting = [(count, frozenset[str]()) for count in counts]
    for index, (value, followed) in enumerate(waiting):
        variable = _VARIABLE.fullmatch(value) if index < _EXPANSIONS_MAX else None
        if not variable or (name := variable[1] or variable[3]).isdecimal():  # an argument
            values.add(value)
            continue
        sources = []
        if name not in followed:  # in `N=${N:-1}`, the second N is the environment's
            sources = re.findall(rf"(?<![\w-]){name}={_VALUE}", code)
        if name in environment or not sources:
            sources.append(environment.get(name) or variable[2] or "")
        if re.search(rf"\b(for|read\b[\w -]{{0,200}}) {name}\b", code):
            sources.append("")
        waiting.extend((source, followed | {name}) for source in sources)
    return values
