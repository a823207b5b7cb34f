"""Recognizes a job that is one part of a training on several nodes. No I/O.

The parts meet at one port, which is the launcher's default unless the user names one. A free port
for each job would keep them apart.

A job counts as such a part if its command, shell scripts or variables have `--nnodes` or
`--num_machines` other than 1, a node's rank, or `RANK` with `WORLD_SIZE`. It does not count if it
uses `$MASTER_PORT` without setting it, states one node, or starts every `RANK` itself.
"""

import re
from collections.abc import Mapping, Sequence

_VALUE = r"""["']?([^\s"';]{1,200})"""
_COUNT = re.compile(r"(?:--(?:nnodes?|num[_-]machines)[= ]+|\bPET_NNODES=)" + _VALUE)
_COUNT_BESIDE_RANK = re.compile(r"(?i)(?:num[_-]|\bn[_-]?|--)nodes[= ]+" + _VALUE)
"""Without a rank, this may as well be the size of a graph."""
_RANK = re.compile(r"--(?:node|machine)[_-]rank\b|\bNODE_RANK=")
_WORLD_SIZE = re.compile(r"\bWORLD_SIZE=" + _VALUE)
_OWN_RANK = re.compile(r"\bRANK=" + _VALUE)
_IN_BACKGROUND = re.compile(r"(?<![&>|])&(?![&>])")
_ONLY_SOME_RUN_HERE = re.compile(r"\b(?:else|elif|ssh|srun|pdsh)\b|;;")
_VARIABLE = re.compile(r"\$\{?(\w+)(?::?[-=](.*))?\}|\$(\w+)")
_LAUNCH_VARIABLES = ("PET_NNODES", "NODE_RANK", "RANK", "WORLD_SIZE", "MASTER_PORT")
_RANK_VARIABLES = frozenset(("RANK", "NODE_RANK", "MACHINE_RANK", "PET_NODE_RANK"))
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


def must_share_port(command: Sequence[str], code: str, environment: Mapping[str, str]) -> bool:
    """Return whether a job should give up a port of its own for that of the other parts.

    A script that may run on one node or on several counts only if its submission gives a rank.
    """
    counts = _node_counts(code, environment)
    if counts <= _ONE_NODE:
        return False
    has_rank = any(map(_RANK.search, command)) or not _RANK_VARIABLES.isdisjoint(environment)
    return has_rank or counts.isdisjoint(_ONE_NODE)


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
        if _starts_every_rank(code, _expanded(counts[:_COUNTS_MAX], code, environment)):
            return set()
    if not counts and _RANK.search(code):
        counts = _COUNT_BESIDE_RANK.findall(code)
        if not counts:  # torchrun's default is one node; the others may have it in a file
            return set() if "torchrun" in code else {""}
    return _expanded(counts[:_COUNTS_MAX], code, environment)


def _starts_every_rank(code: str, world_sizes: set[str]) -> bool:
    """Whether a script starts all ranks side by side, one by one or in a loop."""
    size = next(iter(world_sizes), "")
    if len(world_sizes) != 1 or not re.fullmatch("[0-9]{1,3}", size):
        return False
    assignments = list(_OWN_RANK.finditer(code))[:_EXPANSIONS_MAX]
    if not assignments:
        return False
    ranks = {assignment[1] for assignment in assignments}
    start, end = assignments[0].start(), assignments[-1].start()
    if len(ranks) == 1 and (variable := _VARIABLE.fullmatch(assignments[0][1])):
        name = variable[1] or variable[3]
        loop = re.search(rf"(?s)\bfor {name} in ([^;\n]*+).*?\bdone\b", code)
        if loop is None:
            return False
        ranks = _loop_values(loop[1].strip(), int(size))
        start, end = loop.span()
    line_start = code.rfind("\n", 0, start) + 1
    return (
        ranks == set(map(str, range(int(size))))
        and bool(_IN_BACKGROUND.search(code, start, end))
        and not _ONLY_SOME_RUN_HERE.search(code, line_start, end)
    )


def _loop_values(words: str, world_size: int) -> set[str]:
    """Evaluate the list of a `for` loop: `0 1`, `{0..1}` or `$(seq 0 1)`."""
    last = world_size - 1
    ranges = (f"{{0..{last}}}", f"$(seq0{last})", "$(seq0$((WORLD_SIZE-1)))")
    is_whole_range = words.replace(" ", "").replace("$WORLD_SIZE", "WORLD_SIZE") in ranges
    return set(map(str, range(world_size))) if is_whole_range else set(words.split())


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
