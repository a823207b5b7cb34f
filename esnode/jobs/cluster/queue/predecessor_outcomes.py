"""Decides from the nodes' records of a job whether the jobs that wait for it may go on. No I/O."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from cluster.base.ids import NodeId
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.model.records import Result
from esnode.model.job_states import OWNED_PHASES, Phase


class Outcome(Enum):
    """What has become of a predecessor."""

    OPEN = auto()
    """It may still succeed."""
    AT_LIMIT = auto()
    """It has ended, but a resume is the usual way to its success."""
    SUCCEEDED = auto()
    UNSUCCESSFUL = auto()


class Finding(NamedTuple):
    """A predecessor's outcome."""

    outcome: Outcome
    text: str
    """Completes "JOB, which ..."."""


CANCELLED = Finding(Outcome.UNSUCCESSFUL, "was cancelled")


def owner_of(records: Mapping[NodeId | None, PeerJobRecord]) -> tuple[NodeId | None, ...]:
    """Return the node with the latest record, or nothing if that node has sent the job on.

    The source of a move records the same epoch as its destination.
    """
    known = {node: row for node, row in records.items() if row.phase not in ("", Phase.DECLINED)}
    latest = max((row.epoch for row in known.values()), default=0)
    phases = {node: row.phase for node, row in known.items() if row.epoch == latest}
    owners = [node for node, phase in phases.items() if phase in (*OWNED_PHASES, Phase.ENDED)]
    unreadable = [node for node, phase in phases.items() if phase == Phase.UNREADABLE]
    return tuple(owners or unreadable)[:1]


def finding_of(record: PeerJobRecord) -> Finding:
    """Evaluate the record of the job's owner."""
    if record.phase != Phase.ENDED:
        return Finding(Outcome.OPEN, f"is {record.phase}")
    if record.result == Result.SUCCEEDED:
        return Finding(Outcome.SUCCEEDED, "has succeeded")
    if record.is_cancelled:
        return CANCELLED
    if record.result == Result.FAILED:
        return Finding(
            Outcome.UNSUCCESSFUL, "failed; correct it with `job update`, then resume both"
        )
    if record.is_final:
        return Finding(Outcome.UNSUCCESSFUL, f"was {record.result} and cannot be resumed")
    if record.is_at_limit:
        return Finding(Outcome.AT_LIMIT, "was stopped at its limit; resume or cancel that job")
    return Finding(Outcome.OPEN, f"was {record.result}; resume or cancel that job")
