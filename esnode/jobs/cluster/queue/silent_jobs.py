"""Finds the jobs with `at_most` that may still run on nodes that do not answer.

A job outlives its agent, so it keeps its place until its node answers or is recovered. A node's
last queue report names such jobs. Reports are neither stored nor sent to a node without waiting
jobs, so the jobs' backups are asked too.
"""

import math
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import field

import structlog

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from esnode.federation.peers import PeerNode
from esnode.jobs.cluster.recovery.backups import JobBackup
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.placement.rules.queue_report import LimitedJob, QueueReport, report_text

log = structlog.get_logger("esnode.jobs")

_REFRESH_SECONDS = 30.0
"""A backup's holder can return."""


@dataclass(slots=True, kw_only=True, eq=False)
class SilentJobs:
    """`QueueExchange` says which nodes are silent, and runs the look-ups that are due."""

    held_jobs: Callable[[Collection[NodeId]], Awaitable[list[HeldBackup]]]
    """Returns the backups of the unfinished jobs on these nodes."""
    clock: Callable[[], float]
    is_busy: bool = False
    _reported: dict[NodeId, list[LimitedJob]] = field(default_factory=dict)
    _backed_up: dict[NodeId, list[LimitedJob]] = field(default_factory=dict)
    _asked_at: float = -math.inf

    def note_report(self, node: NodeId, report: QueueReport) -> None:
        """Remember the running jobs of a node that answers."""
        self._reported[node] = [job for job in report.limited_jobs if job.is_running]
        self._backed_up.pop(node, None)

    def forget(self) -> None:
        """Drop everything. Without waiting jobs, this node does not learn of a job's end."""
        self._reported.clear()
        self._backed_up.clear()

    def covers(self, silent: Sequence[PeerNode]) -> bool:
        """Whether the backups of all these nodes have been asked for since they fell silent."""
        return all(peer.node_id in self._backed_up for peer in silent)

    def is_due(self, silent: Sequence[PeerNode]) -> bool:
        """Whether `look_up` should run now."""
        is_old = self.clock() - self._asked_at >= _REFRESH_SECONDS
        return bool(silent) and not self.is_busy and (is_old or not self.covers(silent))

    async def look_up(self, silent: Sequence[PeerNode]) -> None:
        """Ask the live nodes for the backups of these nodes' jobs."""
        nodes = [peer.node_id for peer in silent]
        try:
            backups = [held.backup for held in await self.held_jobs(nodes)]
        except Exception:  # one bad response must not end the agent, or hold jobs for ever
            log.exception("silent_jobs_unknown")
            backups = []
        self._asked_at = self.clock()
        running = [backup for backup in backups if backup.at_most and _may_run(backup)]
        for node in nodes:
            found = {
                job.job: job for job in self._backed_up.get(node, ())
            }  # a holder may be silent
            found |= {one.job: _describe(one) for one in running if one.node == node.hex()}
            self._backed_up[node] = list(found.values())

    def by_node(self, silent: Sequence[PeerNode]) -> Mapping[str, list[LimitedJob]]:
        """Return the jobs by the name of their node."""
        by_name = {}
        for peer in silent:
            known = *self._reported.get(peer.node_id, ()), *self._backed_up.get(peer.node_id, ())
            if jobs := {job.job: job for job in known}:
                by_name[peer.name] = list(jobs.values())
        return by_name


def _may_run(backup: JobBackup) -> bool:
    return backup.running_unix_seconds is not None and not backup.is_closed


def _describe(backup: JobBackup) -> LimitedJob:
    return LimitedJob(
        job=backup.job,
        user=report_text(backup.user or str(backup.uid)),
        at_most=backup.at_most or 0,
        priority=0,
        since_seconds=0.0,
        is_running=True,
    )
