"""Renders a simulated machine and its history as text and JSON.

The *truth* is what a simulated GPU really does, as opposed to what its sensors report.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from esnode.drivers.simulated.changes import boot_id
from esnode.drivers.simulated.codec import HistoryLine, describe_event
from esnode.drivers.simulated.machine import EVENT_NAMES, Machine
from esnode.drivers.simulated.truth import GpuTruth, truth_at
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS
from esnode.views.text.tables.table import TableStyle, lay_out, with_left_out
from esnode.views.text.text import at_width, table

SHOW_SCHEMA = "esnode.simulated.show/1"
HISTORY_SCHEMA = "esnode.simulated.history/1"

SHOW_COLUMNS = {
    "GPU": ALWAYS,
    "NAME": 1,
    "LOAD": 9,
    "DEMAND": 3,
    "DRAW": 10,
    "CAP": 10,
    "REQUESTED": 2,
    "PENDING": 6,
    "TEMP": 8,
    "THROTTLE": 5,
    "FAULTS": 11,
}
"""Column priorities; the lowest is hidden first on a narrow screen."""
LEFT_COLUMNS = {"NAME", "THROTTLE", "FAULTS", "TIME (UTC)", "CAUSE", "CHANGE"}
_COLUMNS = [
    fields.text(name, name, is_right=name not in LEFT_COLUMNS, keeps=priority)
    for name, priority in SHOW_COLUMNS.items()
]


def align(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table with right-aligned numbers."""
    right = [i for i, name in enumerate(columns) if name not in LEFT_COLUMNS]
    return table(columns, rows, right).split("\n")


def show_text(machine: Machine, width: int | None) -> str:
    """Render the machine's state, one row per GPU."""
    truth = truth_at(machine, machine.at_seconds)
    head = (
        f"simulated {machine.spec}: boot {machine.boot_number}, up"
        f" {truth.at_seconds - machine.boot_seconds:.0f} s, inlet {machine.inlet_celsius:g} C,"
        f" chassis {truth.chassis_power_watts:.0f} W"
    )
    rows = [
        dict(zip(SHOW_COLUMNS, _show_row(gpu, truth.at_seconds), strict=True)) for gpu in truth.gpus
    ]
    style = TableStyle(width=width)
    gpus = lay_out(rows, _COLUMNS, style)
    return f"{at_width(head, width)}\n{with_left_out(gpus, style)}"


def _show_row(gpu: GpuTruth, now_seconds: float) -> tuple[str, ...]:
    pending = ", ".join(
        f"{cap.watts} W in {max(0.0, cap.takes_effect_seconds - now_seconds):.1f} s"
        for cap in gpu.caps_pending
    )
    faults = gpu.faults
    if gpu.is_lost and not faults:
        faults = ("shut-down",)
    return (
        str(gpu.index),
        gpu.name,
        f"{gpu.load.ratio:.2f} {gpu.load.kind}",
        f"{gpu.demanded_watts:.0f} W",
        f"{gpu.draw_watts:.0f} W",
        f"{gpu.cap_in_force_watts} W",
        f"{gpu.cap_requested_watts} W",
        pending or "-",
        f"{gpu.temperature_celsius:.0f} C",
        ",".join(gpu.throttle_reasons) or "-",
        ",".join(faults) or "-",
    )


def show_document(machine: Machine, path: Path) -> dict[str, object]:
    """Return the machine's state as a JSON document."""
    truth = truth_at(machine, machine.at_seconds)
    return {
        "schema": SHOW_SCHEMA,
        "path": str(path),
        "spec": machine.spec,
        "boot_id": boot_id(machine),
        "boot_seconds": machine.boot_seconds,
        "keeps_limits": machine.keeps_limits,
        **msgspec.to_builtins(truth),
    }


def history_rows(lines: Sequence[HistoryLine], machine: Machine) -> list[str]:
    """Render the history, one row per change."""
    index_of = {gpu.uuid: str(gpu.index) for gpu in machine.gpus}
    names = {kind: name for name, kind in EVENT_NAMES.items()}
    rows = []
    for line in lines:
        fields = describe_event(line.event)
        uuid = fields.pop("gpu", None)
        rows.append(
            (
                str(line.sequence),
                datetime.fromtimestamp(line.wall_seconds, UTC).strftime("%Y-%m-%d %H:%M:%S"),
                f"{line.at_seconds:.3f}",
                str(line.actor_pid),
                index_of.get(str(uuid), "-"),
                line.cause,
                f"{names[type(line.event)]} {_pairs(fields)}".rstrip(),
            )
        )
    return align(("#", "TIME (UTC)", "SECONDS", "PID", "GPU", "CAUSE", "CHANGE"), rows)


def _pairs(fields: dict[str, object]) -> str:
    """Format fields as NAME=VALUE, with those of nested mappings on the same level."""
    flat: dict[str, object] = {}
    for name, value in fields.items():
        flat |= value if isinstance(value, dict) else {name: value}
    return " ".join(f"{name}={value}" for name, value in flat.items() if value is not None)


def history_document(lines: Sequence[HistoryLine], path: Path) -> dict[str, object]:
    """Return the history as a JSON document."""
    names = {kind: name for name, kind in EVENT_NAMES.items()}
    return {
        "schema": HISTORY_SCHEMA,
        "path": str(path),
        "changes": [
            {
                "sequence": line.sequence,
                "at_seconds": line.at_seconds,
                "wall_seconds": line.wall_seconds,
                "actor_pid": line.actor_pid,
                "cause": line.cause,
                "change": names[type(line.event)],
                **describe_event(line.event),
            }
            for line in lines
        ],
    }
