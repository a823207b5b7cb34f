"""`esnode simulated load --trace`: plays one node of a demand trace in real time.

A *demand trace* is a CSV file with one column of watts for each GPU, and one row for each step in
time.
"""

import sys
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.errors import BadDocument, shortened
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.text import echo, echo_progress
from esnode.cli.simulated.selection import change, exit_on_store_error
from esnode.drivers.simulated.demand_traces import DemandTrace, read_demand_trace
from esnode.drivers.simulated.machine import Load, LoadSet, Machine
from esnode.drivers.simulated.physics import board, full_demand_watts
from esnode.drivers.simulated.store import Store


def play_trace(store: Store, file: Path, node: str | None, load: Load) -> None:
    """Set each GPU's load to its column's watts, row by row. Late rows are skipped."""
    try:
        trace = read_demand_trace(file)
        columns = _columns(trace, node)
    except BadDocument as error:
        fail(f"{file}: {error}", code=EXIT_USAGE)
    with exit_on_store_error():
        count = len(store.read().gpus)
    if max(columns) >= count:
        fail(
            f"{file}: the trace has a GPU {max(columns)}, but this machine has {count} GPUs; "
            f"start the agent with --hardware simulated:h100x{max(columns) + 1}",
            code=EXIT_USAGE,
        )
    step = trace.step_seconds
    started = monotonic_seconds()
    duration = step * len(trace.rows)
    echo(f"playing {duration:.0f} s of demand on {len(columns)} GPUs; Ctrl-C stops it", err=True)
    try:
        while (elapsed := monotonic_seconds() - started) < duration:
            row = trace.row_at(elapsed)
            watts = {gpu: row[column] for gpu, column in columns.items()}
            change(store, partial(load_changes, watts, load), "load --trace")
            if sys.stderr.isatty():
                echo_progress(f"{elapsed:.0f} of {duration:.0f} s")
            # Sleep until the start of the next row.
            time.sleep(step - (monotonic_seconds() - started) % step)
    finally:
        change(store, partial(load_changes, dict.fromkeys(columns, 0.0), load), "load --trace")
        if sys.stderr.isatty():
            echo(err=True)


def _columns(trace: DemandTrace, node: str | None) -> dict[int, int]:
    """Return the node's column numbers by GPU index."""
    matching = [series for name, series in trace.nodes.items() if node in (None, name)]
    if len(matching) != 1:
        raise BadDocument(f"choose a --node from {shortened(', '.join(trace.nodes), 200)}")
    return {trace.columns[column].gpu: column for column in matching[0]}


def load_changes(watts: Mapping[int, float], load: Load, machine: Machine) -> list[LoadSet]:
    """Return the loads that draw these watts, within what each GPU can draw."""
    changes = []
    for gpu in machine.gpus:
        if gpu.index in watts:
            _, variation = board(gpu)
            idle_watts = variation.idle_watts
            full_watts = full_demand_watts(gpu, load.kind)
            ratio = (watts[gpu.index] - idle_watts) / max(1.0, full_watts - idle_watts)
            wanted = replace(load, ratio=round(min(1.0, max(0.0, ratio)), 3))
            if wanted != gpu.load:
                changes.append(LoadSet(gpu=gpu.uuid, load=wanted))
    return changes
