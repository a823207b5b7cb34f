"""Compares the jobs that a recovery found with the number that each dead node last reported."""

from collections.abc import Mapping, Sequence
from typing import Any

from cluster.rack.migration.commands import read_workload_commands
from esnode.cli.cluster.admission import OperatorSession
from esnode.cli.shared.operator_log import fetch_log, verify_log
from esnode.cli.shared.options import now_unix_seconds

_CLOCK_ERROR_SECONDS = 5


def missing_jobs(
    session: OperatorSession,
    node_ids: Sequence[str],
    jobs: Sequence[Mapping[str, Any]],
    off_count: int,
) -> dict[str, str]:
    """Return a warning for each node that may have had more jobs than `jobs` lists, by node ID."""
    rows = {row["id"]: row for row in session.status()["nodes"]}
    records = verify_log(fetch_log(session.endpoint), session.folder.authority).log.records
    warnings = {}
    for node_id in node_ids:
        row = rows.get(node_id, {})
        if row.get("version") is None:
            if off_count > 1:
                warnings[node_id] = (
                    "some may be MISSING: this agent has no job count from the node, and backups "
                    "on the other powered-off nodes are lost. Ask the node's users to check"
                )
            continue
        # An interrupted or concurrent recovery may have reassigned some jobs already.
        since = now_unix_seconds() - (row["last_heard_seconds"] or 0) - _CLOCK_ERROR_SECONDS
        recent = (one for one in records if one.record.written_unix_seconds >= since)
        found = {job["id"] for job in jobs if job["from_node"] == node_id} | {
            job
            for job, reclaim in read_workload_commands(recent).reclaimed.items()
            if reclaim.from_node.hex() == node_id
        }
        reported = (row["jobs"]["running"] or 0) + (row["jobs"]["queued"] or 0)
        if reported > len(found):
            warnings[node_id] = (
                f"{reported - len(found)} of {reported} MISSING: no responding node has a backup. "
                "Submit again any job that had not ended when the node failed"
            )
    return warnings
