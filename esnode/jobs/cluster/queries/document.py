"""Migration documents for the API and CLI.

Within a schema version keys are only added. Unknown values are null.

A job's `epoch` counts its changes of node. A *reclaim* is an operator's command that reassigns the
job of a powered-off node. Some JSON keys keep their released names:

- `trouble`: an error message, empty if there is none.
- `may_be_given_up`: whether the migration can still be aborted.
- `silent`: the nodes that did not answer.
- `copy`: the ID of the job that replaces a model server.
- `held_count`: the jobs of an unreachable node that are listed from their backups.
- `more_count`: the jobs that were omitted because of the size limit.
"""

from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.migration.destination import InboundReservation
from cluster.migration.policy import BlockedMigration
from cluster.migration.queue_rules import EVERY_USER, QueueRules
from esnode.base.times import optional_utc_text
from esnode.federation.peers import PeerAccess, PeerNode
from esnode.jobs.cluster.queries.listing_wire import PARTS, describe_listed
from esnode.jobs.cluster.queries.merging import NO_NODE_ID, ClusterJobs
from esnode.jobs.cluster.queries.tracing import Trace
from esnode.jobs.cluster.queue.node_selection import NodeOption
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.migration.outbound import OutboundMigration
from esnode.jobs.migration.replacement import Replacement
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import FAILED_SAVES
from esnode.model.documents.jobs import ClusterJobList, QueueSettings
from esnode.model.documents.migrations import (
    BlockedMigrationRow,
    JobTrace,
    JobWhereabouts,
    MigrationOptions,
    MigrationRow,
    ReplacementRow,
    ReservationRow,
)
from esnode.model.routes.jobs import CLUSTER_JOBS, QUEUE_SETTINGS
from esnode.model.routes.migration import JOB_TRACE, JOB_WHEREABOUTS, MIGRATION_OPTIONS


def describe_migration(trip: OutboundMigration, name: str) -> MigrationRow:
    """Describe an outbound migration; `name` is the job's name."""
    migration = trip
    departure = migration.departure
    plan = departure.plan
    checkpoint = departure.checkpoint
    outcome = departure.outcome
    runner = None if outcome else migration.local_runner
    return {
        "job": plan.job,
        "name": name,
        "epoch": plan.epoch,
        "to_node": plan.to.hex(),
        "to_name": migration.destination_name,
        "decision": plan.decision,
        "cause": migration.cause,
        "reason": plan.reason,
        "by": migration.by,
        "step": str(departure.step),
        "outcome": None if outcome is None else str(outcome),
        "may_be_given_up": departure.is_abortable,
        "detail": departure.reason or migration.last_error,
        "loss": migration.loss or None,
        "is_save_failed": migration.loss in FAILED_SAVES,
        "waiting_for": None if runner is None else runner.waiting_for or None,
        "began_at": optional_utc_text(migration.began_unix_seconds or None),
        "ended_at": optional_utc_text(migration.ended_unix_seconds),
        "down_since": optional_utc_text(migration.down_since_unix_seconds),
        "step_seconds": {
            name: round(seconds, 3) for name, seconds in migration.step_seconds.items()
        },
        "checkpoint_bytes": None if checkpoint is None else checkpoint.data_bytes,
        "verified_bytes": departure.verified_bytes,
    }


def describe_reservation(
    place: InboundReservation, peers: PeerAccess, now_seconds: float
) -> ReservationRow:
    """Describe a reservation for an inbound job."""
    reservation = place
    return {
        "job": reservation.job,
        "epoch": reservation.epoch,
        "from_node": reservation.source.hex(),
        "from_name": peers.name_of(reservation.source),
        "left_seconds": round(max(0.0, reservation.until_seconds - now_seconds), 1),
    }


def describe_replacement(one: Replacement) -> ReplacementRow:
    """Describe a model server's replacement."""
    replacement = one
    return {
        "job": replacement.original,
        "name": replacement.name,
        "copy": replacement.copy,
        "to_name": replacement.to_name or None,
        "stage": str(replacement.stage),
        "detail": replacement.detail,
        "began_at": optional_utc_text(replacement.began_unix_seconds),
    }


def describe_blocked(held: BlockedMigration) -> BlockedMigrationRow:
    """Describe a job whose evacuation is blocked."""
    blocked = held
    return {"job": blocked.job, "cause": blocked.cause.word, "reason": blocked.reason}


def describe_options(
    job: str,
    options: Sequence[NodeOption],
    why_not: str,
    *,
    silent: Sequence[str] = (),
    not_asked_count: int = 0,
    age_seconds: float = 0.0,
    effect: str | None = None,
) -> MigrationOptions:
    """Describe the result of a placement search."""
    return {
        "schema": MIGRATION_OPTIONS.schema,
        "job": job,
        "why_not": why_not,
        "effect": effect,
        "age_seconds": round(age_seconds, 1),
        "silent": list(silent),
        "not_asked_count": not_asked_count,
        "options": [
            {
                "node": option.node,
                "name": option.name,
                "is_own": option.is_own,
                "score": None if option.score is None else round(option.score, 3),
                "reason": option.reason,
                "terms": [
                    {
                        "term": row.term,
                        "raw": row.raw,
                        "unit": row.unit,
                        "normalised_ratio": round(row.normalised_ratio, 3),
                        "weight": row.weight,
                    }
                    for row in option.terms
                ],
            }
            for option in options
        ],
    }


def describe_whereabouts(
    job: Job,
    own: PeerNode | None,
    known: Mapping[NodeId, PeerJobRecord | str],
    peers: PeerAccess,
    *,
    is_spec_outdated: bool,
) -> JobWhereabouts:
    """Describe every node's record of a job."""
    return {
        "schema": JOB_WHEREABOUTS.schema,
        "job": job.id,
        "name": job.name,
        "phase": str(job.phase),
        "epoch": job.epoch,
        "is_spec_known": job.spec is not None and not is_spec_outdated,
        "is_spec_outdated": is_spec_outdated,
        "node": None if own is None else own.node_id.hex(),
        "to_node": job.to_node or None,
        "to_name": job.to_name or None,
        "others": [
            {
                "node": node_id.hex(),
                "name": peers.name_of(node_id),
                "phase": None if isinstance(record, str) else record.phase,
                "epoch": None if isinstance(record, str) else record.epoch,
                "reclaimed_epoch": None if isinstance(record, str) else record.reclaimed_epoch,
                "trouble": record if isinstance(record, str) else "",
            }
            for node_id, record in known.items()
        ],
    }


def describe_cluster_jobs(listing: ClusterJobs) -> ClusterJobList:
    """Describe the cluster's jobs, including nodes with failed or truncated listings."""
    names = {node_jobs.node.node_id: node_jobs.node.name for node_jobs in listing.nodes}
    return {
        "schema": CLUSTER_JOBS.schema,
        "jobs": [
            {"node": _hex(node_id), "node_name": names[node_id], **describe_listed(job)}
            for node_id, job in listing.jobs
        ],
        "nodes": [
            {
                "node": _hex(node_jobs.node.node_id),
                "name": node_jobs.node.name,
                "trouble": node_jobs.error,
                "held_count": len(node_jobs.jobs) if node_jobs.error else 0,
                "is_slow": node_jobs.is_slow,
                "more_count": None if node_jobs.error else node_jobs.more_count,
                "more_waiting_count": None if node_jobs.error else node_jobs.more_waiting_count,
                "is_older": node_jobs.counts is None and not node_jobs.error,
            }
            for node_jobs in listing.nodes
        ],
        "parts": [
            {
                "part": name,
                "job_count": part.job_count,
                "is_count_complete": part.is_count_complete,
                "has_more": part.has_more,
                "next_cursor": part.last and part.last.cursor,
            }
            for name, part in zip(PARTS, listing.parts, strict=True)
        ],
        "filters": list(listing.filters),
        "is_discovering": listing.is_discovering,
    }


def _hex(node_id: NodeId) -> str | None:
    """A node outside a cluster has no ID."""
    return None if node_id == NO_NODE_ID else node_id.hex()


def describe_queue_settings(rules: QueueRules) -> QueueSettings:
    """Describe the queue order, the limits of every user, and then those of named users."""
    limits = {user: rules.limits_of(user) for user in sorted({EVERY_USER, *rules.limits})}
    return {
        "schema": QUEUE_SETTINGS.schema,
        "order": "fair" if rules.is_fair else "submission",
        "limits": [
            {
                "user": user or None,
                "gpu_count": allowed.gpu_count,
                "priority": allowed.priority,
                "run_seconds": allowed.run_seconds,
            }
            for user, allowed in limits.items()
        ],
    }


def describe_trace(job: Job, found: Trace) -> JobTrace:
    """Describe a job's last traceable location."""
    trace = found
    return {
        "schema": JOB_TRACE.schema,
        "job": job.id,
        "name": job.name,
        "node": trace.node or None,
        "node_name": trace.name or None,
        "phase": trace.phase or None,
        "result": trace.result or None,
        "reason": trace.reason,
        "trouble": trace.error,
        "is_cancelled": trace.is_cancelled,
        "is_cancelled_after_removal": trace.is_cancelled_after_removal,
    }
