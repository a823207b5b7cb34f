"""Reads the names that Weights & Biases gives to a GPU's metrics.

A chart's export has `RUN - system/gpu.0.powerWatts`, and the API has `system.gpu.0.powerWatts`.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from esnode.base.inputs.errors import shortened, shortened_list

# `gpu.process.N` repeats the GPUs that the run uses. `/l:LABEL` names a node of a shared run.
_NAME = re.compile(
    r"(?:(?P<run>.+) - )?system[./]gpu\.(?:process\.)?(?P<gpu>[0-9]{1,2})\.(?P<metric>\w+)"
    r"(?:/l:(?P<label>.+))?"
)
_STATISTIC = re.compile(r"__(MIN|MAX)$")


class Metric(NamedTuple):
    """One metric of one GPU. Each run, or each label of a shared run, counts as a node."""

    node: str
    gpu: str
    name: str


def is_statistic(column: str) -> bool:
    """Whether a column has the minimum or maximum of each of a long chart's buckets."""
    return bool(_STATISTIC.search(column))


def maximum_of(column: str) -> str:
    """Return the name of the column that has the maxima of a chart's series."""
    return f"{column}__MAX"


def metric_of(column: str) -> Metric | None:
    """Take a column's name apart; None if it is not such a metric."""
    if is_statistic(column) or not (found := _NAME.fullmatch(column)):
        return None
    node = "-".join(filter(None, (found["run"], found["label"])))
    # The text after a colon would be dropped as a port, which merges runs.
    return Metric(re.sub(": ?", "-", node), str(int(found["gpu"])), found["metric"])


def groups_warning(draw_columns: Iterable[str]) -> str:
    """Name the series such as `Group: ddp`, which average several runs; empty if there is none."""
    runs = (found["run"] or "" for column in draw_columns if (found := _NAME.fullmatch(column)))
    if not (groups := sorted({shortened(run) for run in runs if ": " in run})):
        return ""
    return (
        f"{shortened_list(groups, is_literal=True)} may be the mean of several runs, but each "
        "group counts as one node. Turn off the chart's grouping, and export it again."
    )
