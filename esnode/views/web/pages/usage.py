"""The usage report by user, account, job and day, with the hours in which held GPUs were unused.

A GPU is *held* while it is allocated to a job. The web view first calls `read`, which fetches the
report into a `Scene`, and then `describe`, which computes the values of the template.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from esnode.insights.accounting.usage import FREE_KINDS
from esnode.model.documents.report import ReportRow, UsageReport
from esnode.model.hidden_names import HIDDEN
from esnode.model.routes.control import REPORT
from esnode.views.text.usage import (
    figure_cells,
    row_labels,
    usage_notes,
    usage_warnings,
    whole_nodes,
)
from esnode.views.web.address import link
from esnode.views.web.scene import Scene
from esnode.views.web.trends import Trends

_GROUPINGS = ("user", "account", "job", "day")
_JOB_KINDS = ("esnode", "slurm", "kubernetes")
_ROWS_MAX = 50
_HEADINGS = {"UNUSED H": "Unused", "CHARGE": "charge"}
"""The columns that the notes explain, by their names in `esnode report`."""
_NOT_HELD = ("idle", "unobserved")
"""The kinds of row that count GPU time without a job. They are listed last."""


class UsageRow(NamedTuple):
    """A row of `esnode report`."""

    name: str
    user: str
    short_id: str
    href: str
    """The page of the job, or of the user's jobs; empty for any other row."""
    cells: Mapping[str, str]
    """By the CLI's column name."""
    figures: ReportRow


class UsageTable(NamedTuple):
    """The rows with the most unused hours, then those with the most hours. Days are in order."""

    rows: list[UsageRow]
    omitted_count: int
    highest_hours: float
    has_charge: bool


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    await scene.read_cluster()
    for by in _GROUPINGS:
        await scene.read_usage(by, scene.address.period)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `usage.html`."""
    report = scene.document_of("user", REPORT)
    errors = [scene.answers[by].error for by in _GROUPINGS if scene.answers[by].error]
    warnings = [*errors, *(usage_warnings(report) if report else ())]
    return {
        "title": "Usage",
        "total": report["total"] if report else None,
        "total_cells": figure_cells(report["total"]) if report else {},
        "job_hours": _job_hours(scene.document_of("job", REPORT)),
        "by_user": _table(scene, report),
        "by_account": _table(scene, scene.document_of("account", REPORT)),
        "by_job": _table(scene, scene.document_of("job", REPORT)),
        "by_day": _table(scene, scene.document_of("day", REPORT)),
        "whole_nodes": whole_nodes(report) if report else None,
        "warnings": list(dict.fromkeys(warnings))[:_ROWS_MAX],
        "notes": list(usage_notes(report, _HEADINGS)) if report else [],
    }


def _job_hours(report: UsageReport | None) -> float | None:
    """Only the report by job tells jobs from unmanaged processes."""
    if report is None:
        return None
    return sum(row["gpu_hours"] for row in report["rows"] if row["kind"] not in FREE_KINDS)


def _table(scene: Scene, report: UsageReport | None) -> UsageTable:
    def rank(row: ReportRow) -> tuple[bool, float, float]:
        return row["kind"] in _NOT_HELD, -(row.get("unused_gpu_hours") or 0.0), -row["gpu_hours"]

    rows = report["rows"] if report else []
    if report and report["by"] != "day":
        rows = sorted(rows, key=rank)
    shown = []
    for row in rows[:_ROWS_MAX]:
        name, _, short_id, user = row_labels(row)
        shown.append(UsageRow(name, user, short_id, _href(scene, row), figure_cells(row), row))
    highest = max((row.figures["gpu_hours"] for row in shown), default=0.0)
    has_charge = any(row.figures.get("charge") is not None for row in shown)
    return UsageTable(shown, len(rows) - len(shown), highest, has_charge)


def _href(scene: Scene, row: ReportRow) -> str:
    if row["kind"] == "user" and row["user"] not in (None, "", HIDDEN):
        return link(view="jobs", user=row["user"])
    if row["kind"] in _JOB_KINDS and row["id"] and row["id"] != HIDDEN:
        return scene.job_link_on(row["id"], next(iter(row["nodes"]), ""))
    return ""
