"""Finds the GPUs in a *wide* power log: one row per time, and one or more columns per GPU.

The GPU's index, and possibly its node, are part of each column's name, as in `gpu0_power_w`. The
rest of the name gives the column's *role*: what the column holds, such as `power` or `limit`.
`renames` are the user's own pairs of role and column name, from `--columns`.
"""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from esnode.base.inputs.errors import BadDocument
from esnode.power.recordings import log_columns as columns
from esnode.power.recordings.metrics import Labels, Quantity
from esnode.power.recordings.wandb import metric_of

# Both patterns split a name into the text before the GPU's index, the index, and the text after it.
# `_MARKED` needs `gpu` or `card` before the index (`n1_gpu3_power`); `_NUMBERED` takes the first
# number of one or two digits (`power_3`).
_MARKED = re.compile(r"(.*)(?:gpu|card)[ #_.]?([0-9]{1,2})(?![0-9])(.*)", re.IGNORECASE)
_NUMBERED = re.compile(r"(.*?\D)([0-9]{1,2})((?:\D.*)?)")
_SEPARATORS = " _.-:/|,"


class WideColumn(NamedTuple):
    """One series of one GPU."""

    at: int
    """The column's position."""
    quantity: Quantity
    labels: Labels
    scale: float
    """The factor that converts the column's values to watts."""


class _Name(NamedTuple):
    """A column's name, taken apart."""

    node: str
    gpu: str
    rest: str
    """The name without the node and the GPU's index."""


def named_columns(
    header: Sequence[str], first_row: Sequence[str], renames: Sequence[tuple[str, str]]
) -> list[WideColumn]:
    """Return the columns that name a GPU and a quantity, such as `gpu0_power_w`.

    Without its index, such a name is read as in any other log.
    """
    # A rename that names one GPU's column applies to the same column of every GPU.
    renames = [(role, name.rest if (name := _split(text)) else text) for role, text in renames]

    # Group the columns by node and GPU, and then find the roles within each group.
    gpus: defaultdict[tuple[str, str], dict[int, str]] = defaultdict(dict)
    for position, cell in enumerate(header):
        if "{" not in cell and (name := _split(cell, renames)):
            gpus[name.node, name.gpu][position] = name.rest
    found = []
    for (node, gpu), names in gpus.items():
        roles = dict(zip(columns.column_names([*names.values()], renames), names, strict=True))
        labels = {"gpu": gpu}
        if node:
            labels["host"] = node
        if "model" in roles and roles["model"] < len(first_row):
            labels["modelName"] = first_row[roles["model"]]
        found += [
            WideColumn(
                position, columns.QUANTITIES[role], labels, columns.scale_of(names[position])
            )
            for role, position in roles.items()
            if role in columns.QUANTITIES
        ]
    return found


def legend_columns(legends: Mapping[int, str]) -> tuple[list[WideColumn], dict[int, BadDocument]]:
    """Return the columns that are series as Grafana names them, and an error for each other one."""
    found = []
    errors = {}
    for position, legend in legends.items():
        try:
            if series := columns.series_of(legend):
                found.append(WideColumn(position, *series, columns.scale_of(legend)))
        except BadDocument as error:
            errors[position] = error
    marked = {column.at for column in found if "gpu" in legends[column.at].lower()}
    if marked:  # beside `GPU 0`, `CPU 0` is not a GPU of a node named CPU
        others = (column.at for column in found if column.at not in marked)
        errors |= {
            position: BadDocument("names no GPU")
            for position in others
            if "{" not in legends[position]
        }
    return [column for column in found if column.at not in errors], errors


def _split(cell: str, renames: Sequence[tuple[str, str]] = ()) -> _Name | None:
    """Remove the GPU's index from a name, and its node if the rest has a role without it."""
    if metric := metric_of(cell):
        return _Name(*metric)
    marked = _MARKED.fullmatch(cell)
    if not (found := marked or _NUMBERED.fullmatch(cell)):
        return None

    # The pattern's groups are the text before the index, the index, and the text after it.
    before = found[1].strip(_SEPARATORS)
    after = found[3].strip(_SEPARATORS)
    gpu = str(int(found[2]))

    # A name with only a unit after the index, such as `gpu0_w`, is a draw.
    if after.lower() in ("w", "mw", "kw") and not before:
        before = "power"
    unindexed = "_".join(filter(None, (before, after)))
    unindexed_role, after_role = (
        columns.column_names([text], renames)[0] for text in (unindexed, after)
    )
    known_roles = (*columns.QUANTITIES, "model")

    # The text before the index is a node's name if the column has a role only without it.
    if marked and before and unindexed_role not in known_roles and after_role in known_roles:
        return _Name(before, gpu, after)
    return _Name("", gpu, unindexed)
