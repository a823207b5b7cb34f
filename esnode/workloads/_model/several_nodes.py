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
_EXPANSIONS_MAX = 5


def spans_several_nodes(code: str, environment: Mapping[str, str]) -> bool:
    """Judge a command line or shell code. A count that cannot be evaluated means several."""
    given = (f"{name}={environment[name]}" for name in _LAUNCH_VARIABLES if name in environment)
    code = "\n".join((code, *given))
    needs_own_port = re.search(r"\$(MASTER_PORT\b|\{MASTER_PORT\})", code)
    if needs_own_port and not re.search(r"\bMASTER_PORT:?=", code):
        return False
    counts = _COUNT.findall(code)
    if not counts and re.search(r"\bRANK=", code):  # each job is one rank, without a launcher
        counts = _WORLD_SIZE.findall(code)
    if not counts and _RANK.search(code):
        counts = _COUNT_BESIDE_RANK.findall(code)
        if not counts:  # torchrun's default is one node; the others may have it in a file
            return "torchrun" not in code
    values = (_expanded(count, code, environment) for count in counts[:_COUNTS_MAX])
    return any(value not in ("1", "1:1") for value in values)


def _expanded(value: str, code: str, environment: Mapping[str, str]) -> str:
    """Follow `$NAME` and `${NAME:-DEFAULT}` through the code's assignments and the environment."""
    followed: set[str] = set()
    for _ in range(_EXPANSIONS_MAX):
        if not (variable := _VARIABLE.fullmatch(value)):
            break
        name = variable[1] or variable[3]
        if name.isdecimal():  # an argument of the script
            break
        assignment = re.search(rf"(?<![\w-]){name}={_VALUE}", code)
        if assignment and name not in followed:
            followed.add(name)  # in `N=${N:-1}`, the second N is the environment's
            value = assignment[1]
        else:
            value = environment.get(name) or variable[2] or ""
    return value
