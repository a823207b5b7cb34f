"""Recognises the columns of a power log by their names.

A power log is a table of GPU power readings that a site has recorded, for example with `nvidia-smi
--format=csv` or as an export from Grafana. Every tool names its columns differently, so each column
is matched to a *role*: what the column holds, such as `time`, `power` or `gpu`. The user can assign
roles with `--columns`. A *legend* is the name that Grafana gives to a series, such as `node1 GPU
0`.
"""

import re
from collections.abc import Sequence
from contextlib import suppress

from esnode.base.inputs.errors import BadDocument, BadValue, shortened, shortened_list
from esnode.power.recordings import metrics
from esnode.power.recordings.csv_cells import parse_cell_time
from esnode.power.recordings.matchers import parse_matchers
from esnode.power.recordings.metrics import Labels, Quantity

LEGEND = "{{Hostname}}{{hostname}} GPU {{gpu}}"
RECORD_COMMAND = "`nvidia-smi --query-gpu=timestamp,index,name,power.draw --format=csv -l 5`"
SEVERAL_GPUS_ADVICE = "for several GPUs in a row, name the columns gpu0_power, gpu1_power and so on"
QUANTITIES = {
    "power": Quantity.DRAW,
    "limit": Quantity.LIMIT,
    "enforced_limit": Quantity.LIMIT,
    "min_limit": Quantity.LOWEST_LIMIT,
    "max_limit": Quantity.HIGHEST_LIMIT,
}
GPU_ROLES = {"gpu", "uuid", "series"}
"""A column with one of these roles says which GPU a row is about."""
METRICS = {name.lower(): quantity for name, quantity in metrics.GPU_METRICS.items()}
_ROLES = {
    "time": (
        r"(time_?stamp|date_?time)(_\w+)?",
        r"(time|ts|epoch|unix(_?time)?)(_(utc|m?s))?",
        "_timestamp",
    ),
    "date": ("date",),
    "power": (
        "power_draw",
        "power_draw_average",
        r"((average|avg|current|graphics|package|socket|board|chip)_)*(power|pwr|draw|watts)"
        r"(_?(draw|usage|used|consumption|instant|avg|watts))*",
        "|".join(metrics.DRAW_METRICS).lower(),
        "value",
        "[mk]w",
    ),
    "limit": ("(power_)?limit|power_cap",),
    "enforced_limit": ("enforced_power_limit|enforcedpowerlimitwatts",),
    "min_limit": ("(power_)?min_limit",),
    "max_limit": ("(power_)?max_limit",),
    "gpu": (
        "gpu|index|idx",
        "gpu_?id|minor_number|entity|card|device(_id|_index)?",
        "(pci_)?bus_id",
    ),
    "uuid": ("uuid", "serial"),
    "node": ("kubernetes_node", "node(_?name)?", "host(_?name)?|server|machine"),
    "model": ("name|model(_?name)?",),
    "series": ("series|metric",),
}
"""For each role, regular expressions for the name of its column, best first. They are matched
against the name in lower case, with underscores and without its unit.
"""
# The end of a header that is not part of the name: ` [W]`, `(mW)`, `_kw`, or Grafana's ` #A`.
_UNIT = re.compile(r"\s*[\[(](.*)[\])]$|[_ ]([mk]?w|watts)$|\s*#[a-z]$")
_GPU_WATTS = re.compile(r"gpu[_ ]?[\[(]?([mk]?w|watts)[\])]?")
"""A header such as `gpu [W]`. It holds a draw, although `gpu` alone would be a GPU's index."""
_SCALES = {"mw": 0.001, "kw": 1000.0}
_ELAPSED = re.compile(
    r"(?:(?:elapsed|time|timestamp|t)(?:[ _]|\b))*[\[(]?(ms|s|secs?|seconds)[\])]?"
)
_WANDB_ELAPSED = re.compile(r"relative time \((process|wall)\)")
"""The horizontal axis of a Weights & Biases chart, in seconds."""
# A legend with an optional node and a GPU's index: `3`, `node1 GPU 0`, `node1:gpu0 power [W]`.
_LEGEND = re.compile(
    r"(?:power[ _.])?(?:(?P<node>\S+?)(?:\s*[:/|,]\s*|\s+-?\s*|[-_.](?=gpu)))?(?:gpu[ #_]?)?"
    r"(?P<gpu>[0-9]{1,2})(?:[ _.]power(?:[ _.]draw)?)?(?:[ _]w| ?[\[(]w[\])])?",
    re.IGNORECASE,
)


def column_names(header: Sequence[str], renames: Sequence[tuple[str, str]] = ()) -> list[str]:
    """Return each column's role, or else its name. `renames` pairs roles with columns."""
    # A cell may start with pdsh's `NODE: ` prefix, or with the `#` of dmon's header.
    cells = [cell.rpartition(": ")[2].lstrip("# ").lower() for cell in header]
    names = list(map(_plain_name, cells))
    # The user's choices come first. Each remaining role takes its best free column.
    roles = {
        position: role
        for role, column in renames
        for position, cell in enumerate(cells)
        if column.lower() in (cell, _UNIT.sub("", cell))
    }
    for role, forms in _ROLES.items():
        matches = (
            position
            for form in forms
            for position, name in enumerate(names)
            if position not in roles and re.fullmatch(f"(gpu_)?({form})", name)
        )
        if role not in roles.values() and (matched := next(matches, None)) is not None:
            roles[matched] = role
    # A column that is named like a role but did not get it must not be mistaken for it.
    return [
        roles.get(position, "" if name in _ROLES else name) for position, name in enumerate(names)
    ]


def _plain_name(cell: str) -> str:
    """Return a lower-case header cell in the form that `_ROLES` matches."""
    if _GPU_WATTS.fullmatch(cell):
        return "gpu_power"
    if _WANDB_ELAPSED.fullmatch(cell):
        return "time_s"
    return re.sub(r"[ .-]+", "_", _UNIT.sub("", cell))


def scale_of(header_cell: str) -> float:
    """Return the watts in the unit that a column's header names."""
    unit = _UNIT.search(header_cell.lower())
    return _SCALES.get(unit[1] or unit[2], 1.0) if unit else _SCALES.get(header_cell.lower(), 1.0)


def elapsed_unit_ms(header_cell: str) -> int | None:
    """Return the unit of a column such as `elapsed_s` or `Time (ms)`; None for other names."""
    if _WANDB_ELAPSED.fullmatch(header_cell.lower()):
        return 1000
    if not (found := _ELAPSED.fullmatch(header_cell.lower())):
        return None
    return 1 if found[1] == "ms" else 1000


def guess_header(cells: Sequence[str]) -> list[str]:
    """Name the cells of a row without a header; empty unless one is a time and one is in watts."""
    forms = {"power": r"[0-9.]+ ?W", "uuid": r"GPU-[0-9a-f-]+", "model": r"(NVIDIA|Tesla) .*"}
    names = [
        next((role for role, pattern in forms.items() if re.fullmatch(pattern, cell)), "")
        for cell in cells
    ]
    for position, cell in enumerate(cells):
        with suppress(BadValue):
            parse_cell_time(cell)
            names[position] = "time"
    # The guess is safe only if every unnamed cell looks like a number, a P-state (`P0`) or `[N/A]`.
    # Other text may be a node's name.
    is_clear = all(
        name or re.match(r"P?[0-9]|\[", cell) for name, cell in zip(names, cells, strict=True)
    )
    return names if is_clear and names.count("time") == names.count("power") == 1 else []


def parse_columns(text: str) -> tuple[list[str], list[tuple[str, str]]]:
    """Parse `--columns` into the names of all columns, or else into pairs of role and column."""
    items = [item.strip() for item in text.split(",")] if text else []
    if "=" not in text:
        return items, []
    pairs = []
    for item in items:
        role, _, name = item.partition("=")
        pairs.append((role.strip(), name.strip()))
    for role, name in pairs:
        if role not in _ROLES or not name:
            raise BadValue(f"{shortened(role)!r} is not ROLE=COLUMN; roles: {', '.join(_ROLES)}")
    return [], pairs


def missing_column(what: str, role: str, header: Sequence[str]) -> BadDocument:
    """Return the error for a column that was not found."""
    found = shortened_list(list(map(shortened, header)), 8, is_literal=True)
    return BadDocument(f"has no column {what}; pass --columns {role}=NAME with one of: {found}")


def series_of(legend: str) -> tuple[Quantity, Labels] | None:
    """Read a series' name in Grafana; None if it is another metric."""
    name, brace, rest = legend.partition("{")
    if brace and (matchers := parse_matchers(brace + rest)) is not None:
        labels = {
            "__name__": name.strip(),
            **{matcher.label: matcher.value for matcher in matchers},
        }
        quantity = METRICS.get((labels["__name__"] or metrics.DRAW_METRICS[0]).lower())
        return None if quantity is None else (quantity, labels)
    if found := _LEGEND.fullmatch(legend):
        labels = {"gpu": str(int(found["gpu"]))}
        if found["node"] and found["node"].lower() != "gpu":
            labels["host"] = found["node"]
        return Quantity.DRAW, labels
    raise BadDocument(
        f"cannot tell the GPU of {shortened(legend)!r}; export one series per GPU with the legend "
        f"{LEGEND}. If each row is one reading, pass --columns power=NAME, or --columns "
        "power=NAME,gpu=NAME for several GPUs"
    )
