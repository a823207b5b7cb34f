"""Measure how often a high risk score is followed by a fault within 7 days.

A fault log has no telemetry, so this exercises only the score's repair factor.
"""

import argparse
import math
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

import msgspec

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.table import read_table
from esnode.insights.aiops.risk import DAY_SECONDS, GpuRecord, score
from esnode.jobs.placement.rules.machine import RISKY_SCORE

WARM_UP_DAYS = 28
HORIZON_DAYS = 7
DEFAULT_NODES = 200


class Row(msgspec.Struct):
    """The start or end of a fault."""

    node_id: str
    day: Annotated[float, msgspec.Meta(ge=0, le=10_000)]
    event: Literal["fault_start", "fault_end"]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the fleet size, which a log of faults does not reveal."""
    text = f"fleet size, with nodes that never failed ({DEFAULT_NODES}, or those in FILE if more)"
    parser.add_argument("--nodes", type=int, metavar="N", help=text)


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Score each node in service at each whole day, using only its past."""
    rows = sorted(read_table(options.file, Row), key=lambda row: row.day)
    logs: dict[str, list[Row]] = defaultdict(list)
    for row in rows:
        logs[row.node_id].append(row)
    nodes = max(DEFAULT_NODES, len(logs)) if options.nodes is None else options.nodes
    if nodes < len(logs):
        raise BadDocument(f"lists {len(logs)} nodes; --nodes must be at least that")
    days = range(WARM_UP_DAYS, math.floor(rows[-1].day) - HORIZON_DAYS + 1)
    if not days:
        raise BadDocument(f"must cover at least {WARM_UP_DAYS + HORIZON_DAYS} days")
    counts = Counter(outcome for log in logs.values() for outcome in _outcomes(log, days))
    total = counts.total() + (nodes - len(logs)) * len(days)
    hits = counts[True, True]
    flagged = hits + counts[True, False]
    failing = hits + counts[False, True]
    return {
        "nodes": nodes,
        "nodes_with_faults": len(logs),
        "node_days": total,
        "base_rate": failing / total if total else None,
        "flagged_ratio": flagged / total if total else None,
        "precision": hits / flagged if flagged else None,
        "recall": hits / failing if failing else None,
    }


def _outcomes(log: Sequence[Row], days: range) -> Iterator[tuple[bool, bool]]:
    """Yield (is flagged, fails soon) for each day on which the node is in service."""
    record = GpuRecord(updated_unix_seconds=0.0)
    future = deque(log)
    open_faults = 0
    for day in days:
        while future and future[0].day <= day:
            row = future.popleft()
            open_faults += 1 if row.event == "fault_start" else -1
            record.fade(row.day * DAY_SECONDS)
            record.set_faulted(open_faults > 0)
        record.fade(day * DAY_SECONDS)
        if not record.is_faulted:
            next_fault = next((row.day for row in future if row.event == "fault_start"), math.inf)
            yield score(record.contributions()) >= RISKY_SCORE, next_fault <= day + HORIZON_DAYS
