"""Detect and explain slowdowns in recorded GPU telemetry."""

import argparse
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Annotated

import msgspec

from esnode.base.inputs.table import read_table
from esnode.insights.aiops.analyzer import HISTORY_SECONDS, Analyzer
from esnode.insights.aiops.model import GpuSample, Incident, Observation
from simulations.driver import Progress

_Measure = Annotated[float, msgspec.Meta(ge=0, le=1e11)]


class Row(msgspec.Struct, kw_only=True):
    """One reading of one GPU."""

    run: str = ""
    gpu: str = "0"
    unix_seconds: _Measure
    utilization_percent: Annotated[float, msgspec.Meta(ge=0, le=100)] | None
    clock_megahertz: _Measure | None = None
    limit_watts: _Measure | None = None
    power_watts: _Measure | None = None
    temperature_celsius: _Measure | None = None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add nothing: FILE is the only input."""


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Analyse each GPU of each run in time order."""
    traces: dict[tuple[str, str], list[Row]] = defaultdict(list)
    for row in sorted(read_table(options.file, Row), key=lambda row: row.unix_seconds):
        traces[row.run, row.gpu].append(row)
    found = [(rows, incident) for rows in traces.values() for incident in _incidents(rows)]
    gaps = (b.unix_seconds - a.unix_seconds for rows in traces.values() for a, b in pairwise(rows))
    steady_count = sum(_has_steady_limit(rows, incident) for rows, incident in found)
    result: dict[str, object] = {
        "samples": sum(map(len, traces.values())),
        "gpu_hours": sum(gap for gap in gaps if gap <= HISTORY_SECONDS) / 3600,
        "incidents": len(found),
        "incidents_after_limit_change": len(found) - steady_count,
        "incidents_at_steady_limit": steady_count,
        "causes": dict(Counter(str(incident.causes[0].cause) for _, incident in found)),
    }
    if options.json:
        result["rca_events"] = [{"run": rows[0].run, **event.describe()} for rows, event in found]
    return result


def _incidents(rows: Sequence[Row]) -> Iterator[Incident]:
    analyzer = Analyzer()
    progress = Progress(f"run {rows[0].run!r}, GPU {rows[0].gpu!r}")
    due = 0.0
    for row in rows:
        if (at := row.unix_seconds) >= due:
            due = at + 1.5  # the agent analyses at most every 2 s, give or take its jitter
            gpus = {row.gpu: _sample(row)}
            yield from analyzer.observe(Observation(at_seconds=at, unix_seconds=at, gpus=gpus))
            progress.show(at - rows[0].unix_seconds)
    progress.clear()


def _sample(row: Row) -> GpuSample:
    return GpuSample(
        utilization_ratio=row.utilization_percent and row.utilization_percent / 100,
        clock_hertz=row.clock_megahertz and row.clock_megahertz * 1e6,
        temperature_celsius=row.temperature_celsius,
        draw_watts=row.power_watts,
        limit_watts=row.limit_watts,
    )


def _has_steady_limit(rows: Sequence[Row], incident: Incident) -> bool:
    start = incident.timestamp_ms / 1000
    return len({row.limit_watts for row in rows if abs(row.unix_seconds - start) <= 60}) == 1
