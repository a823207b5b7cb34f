"""Compares the jobs that a recovery found with the number that each dead node last reported.

A recovery finds a dead node's jobs through their backups on other nodes. If those nodes are off
too, jobs can be missing without a trace. The job count that the node last gossiped reveals that.
"""

from collections.abc import Collection, Sequence

from cluster.migration.commands import read_workload_commands
from esnode.base.clock import unix_seconds
from esnode.model.documents.cluster import MemberStatus
from esnode.model.documents.migrations import JobRecoveryPlan
from esnode.sdk.base.session import Session

_CLOCK_ERROR_SECONDS = 5
_STALE_SECONDS = 10
_UNKNOWN = (
    "some may be MISSING: this agent has no job count from the node, and backups on the other "
    "powered-off nodes are lost. Ask the node's users to check"
)
_UNCERTAIN = (
    "some may be MISSING: an earlier recovery has taken jobs, and may have included stopped ones, "
    "which the node's job count leaves out. Ask the node's users to check"
)


def missing_jobs(
    session: Session, node_ids: Sequence[str], plan: JobRecoveryPlan, off: Collection[str]
) -> dict[str, str]:
    """Return a warning for each node that may have had more jobs than the plan lists, by ID."""
    rows = {row["id"]: row for row in session.status()["nodes"]}
    records = session.read_log().log.records
    off_racks = {member["rack"] for member in plan["members"] if member["id"] in off}
    racks = {member["rack"] for member in plan["members"] if member["is_responding"]}
    # Another rack has at least the name of every job, so one rack alone cannot lose a record.
    has_all_records = len(off) == 1 or (len(off_racks) == 1 and racks - off_racks)
    warnings: dict[str, str] = {}
    for node_id in node_ids:
        # Without the node's last job counts, there is nothing to compare.
        row = rows.get(node_id)
        if row is None or not _has_final_state(row):
            if not has_all_records:
                warnings[node_id] = _UNKNOWN
            continue
        # An interrupted or concurrent recovery may have reassigned some jobs already.
        since = int(unix_seconds()) - (row["last_heard_seconds"] or 0) - _CLOCK_ERROR_SECONDS
        recent = (signed for signed in records if signed.record.written_unix_seconds >= since)
        recovered = {job["id"] for job in plan["jobs"] if job["from_node"] == node_id}
        reassigned = {
            job
            for job, reclaim in read_workload_commands(recent).reclaimed.items()
            if reclaim.from_node.hex() == node_id
        }
        # A node's count leaves out the jobs that have ended, so they must not hide a missing one.
        ended = {
            job["id"] for job in plan["jobs"] if job.get("stopped_state") not in (None, "stopping")
        }
        known_jobs = (recovered | reassigned) - ended
        reported = (row["jobs"]["running"] or 0) + (row["jobs"]["queued"] or 0)
        if reported > len(known_jobs):
            warnings[node_id] = (
                f"{reported - len(known_jobs)} of {reported} MISSING: no responding node has a "
                "backup, so the names are unknown. A job that succeeded in the node's last seconds "
                "also counts here. Submit again any job that had not ended when the node failed"
            )
        elif reported > len(recovered - ended) and not has_all_records:
            # A reclaim does not say whether its job was stopped.
            warnings[node_id] = _UNCERTAIN
    return warnings


def _has_final_state(row: MemberStatus) -> bool:
    """The state of a node in another rack is fetched on demand, so it can be old or absent."""
    age_seconds = row["memory_used_ratio"]["age_seconds"] or 0
    is_recent = age_seconds <= (row["last_heard_seconds"] or 0) + _STALE_SECONDS
    return row["version"] is not None and is_recent
