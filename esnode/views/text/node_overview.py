"""The tables of the node overview."""

from typing import NamedTuple

from esnode.model.documents.overview import OverviewKey
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column, Row

REFRESH_SECONDS = 3.0


class OverviewTable(NamedTuple):
    """The layout of one section."""

    title: str
    empty: str
    columns: tuple[Column, ...]


def _models(gpu: Row) -> str | None:
    models = gpu["models"]
    if models is None:
        return None
    return ", ".join(dict.fromkeys(models.values())) or "free"


TABLES: dict[OverviewKey, OverviewTable] = {
    "agent": OverviewTable(
        "Agent", "", (fields.text("CHECK", "name"), fields.prose("STATE", "state"))
    ),
    "peers": OverviewTable(
        "Peers",
        "No seeds are configured and no members are known.",
        (
            fields.text("ADDRESS", "address", keeps=ALWAYS),
            fields.text("NODE", "name"),
            fields.text("ORIGIN", "origin"),
            fields.prose("STATE", "state", keeps=ALWAYS),
            fields.milliseconds("TIME", "handshake_seconds", keeps=1),
        ),
    ),
    "gpus": OverviewTable(
        "GPUs",
        "No GPUs detected.",
        (
            fields.numeric("GPU", "index", keeps=ALWAYS),
            fields.text("CARD", fields.gpu_model, keeps=2),
            fields.ratio("UTIL", "utilization_ratio"),
            fields.gpu_memory(),
            fields.celsius("TEMP", "temperature_celsius"),
            fields.watts("DRAW", "draw_watts"),
            fields.watts("CAP", "cap_watts", keeps=3),
            fields.prose("MODELS", _models, keeps=ALWAYS),
        ),
    ),
    "engines": OverviewTable(
        "Engines and jobs",
        "None running.",
        (
            fields.text("NAME", "name", keeps=ALWAYS),
            fields.prose("MODEL", "model"),
            fields.text("ENGINE", "engine", keeps=4),
            fields.numeric("GPUS", lambda row: len(row["gpus"]), keeps=3),
            fields.text("PORT", "port", keeps=2),
            fields.text("PID", "pid"),
            fields.text("STATE", "state", keeps=ALWAYS),
            fields.seconds("UP", "uptime_seconds"),
        ),
    ),
    "disks": OverviewTable(
        "Disk space",
        "",
        (
            fields.text("USE", "use"),
            fields.prose("PATH", "path"),
            fields.byte_size("FREE", "free_bytes"),
            fields.byte_size("SIZE", "total_bytes", keeps=1),
            fields.text("STATE", "state"),
        ),
    ),
    "warnings": OverviewTable(
        "Warnings of the last hour",
        "None.",
        (
            fields.age("AGE", "last_unix_seconds"),
            fields.numeric("COUNT", "count"),
            fields.text("LEVEL", "level"),
            fields.prose("MESSAGE", "message", keeps=ALWAYS),
        ),
    ),
}
