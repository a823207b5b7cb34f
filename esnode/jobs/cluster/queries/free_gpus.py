"""Says which of this node's GPUs can take a job, for the GPU list, gossip and warnings."""

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from cluster.status.conditions import Condition, ConditionKind
from cluster.status.work import GpuCounts
from esnode.base.service_script import allow_jobs_command
from esnode.federation.cluster_peers import ClusterPeers
from esnode.jobs.migration.admission import TAKES_NONE, JobAdmission
from esnode.jobs.placement.rules.availability import Availability, availability_by_gpu
from esnode.model.job_states import GpuAvailability

_PEERS_CHECK_SECONDS = 5.0
"""Asking whether any peer runs all users' jobs decodes the summary of every rack."""


class FreeGpus:
    """Combines the scheduler's judgement of each GPU with the state of the whole node.

    An agent without root rights runs only its own user's jobs. That closes the node only in a
    cluster where another node runs every user's jobs. Otherwise the site does not share esnode's
    queue, and an idle GPU is free for Slurm, Kubernetes or a login.
    """

    def __init__(
        self,
        admission: JobAdmission,
        peers: ClusterPeers,
        *,
        has_scheduler: bool,
        why_drained: Callable[[], str | None],
        clock: Callable[[], float],
    ) -> None:
        """`has_scheduler` and `why_drained` are about Slurm or Kubernetes."""
        self._admission = admission
        self._peers = peers
        self._is_in_queue = not has_scheduler and admission.takes != TAKES_NONE
        self._has_scheduler = has_scheduler
        self._why_drained = why_drained
        self._clock = clock
        self._peers_checked_seconds = -math.inf
        self._do_peers_run_all_users = False

    def by_gpu(self) -> Mapping[str, Availability]:
        """Return the availability by UUID; empty before the first reading."""
        admission = self._admission
        work = admission.work
        if work.snapshot is None:
            return {}
        machine = admission.scheduler.machine_after_reservations(
            work.job_table, work.snapshot, admission.unix_clock()
        )
        claimed_bytes = admission.scheduler.queue.claimed_shared_bytes()
        return availability_by_gpu(machine, self._why_closed(), claimed_bytes)

    def counts(self) -> GpuCounts:
        """Return the figures that the node gossips."""
        counts = Counter(availability.state for availability in self.by_gpu().values())
        return GpuCounts(
            free=counts[GpuAvailability.FREE],
            in_use=counts[GpuAvailability.IN_USE],
            reserved=counts[GpuAvailability.RESERVED],
            closed=counts[GpuAvailability.CLOSED],
            runs_all_users=self._is_in_queue and self._admission.account.own_uid == 0,
        )

    def conditions(self) -> Iterator[Condition]:
        """Yield a warning while the node refuses the jobs of some or all of the cluster's users."""
        if self._refuses_all_users():
            remedy = "run its agent as root"
            if command := allow_jobs_command():
                remedy = f"run `{command}` on it"
            message = f"The node accepts no user's jobs, unlike its peers: {remedy}"
            yield Condition.of(ConditionKind.USERS_REFUSED, message)
        elif users := self._admission.unknown_users():
            more = f" and {len(users) - 1} more" if len(users) > 1 else ""
            yield Condition.of(
                ConditionKind.USERS_REFUSED,
                f"The node refuses the jobs of {users[0]}{more}: give each user an account with "
                "the same name and user ID on all nodes",
            )

    def _why_closed(self) -> str | None:
        admission = self._admission
        work = admission.work
        if reason := work.error or admission.why_closed() or self._why_drained():
            return reason
        if not work.gate.is_open:
            return f"job starts are blocked: {work.gate.reason}"
        if self._refuses_all_users():
            return "the node accepts no user's jobs"
        if admission.takes == TAKES_NONE and not self._has_scheduler and self._peers.has_others():
            return 'the node runs only jobs that are submitted on it (jobs_from_peers = "none")'
        return None

    def _refuses_all_users(self) -> bool:
        snapshot = self._admission.work.snapshot
        has_gpus = snapshot is not None and bool(snapshot.gpus)
        if not (self._is_in_queue and has_gpus) or self._admission.account.own_uid == 0:
            return False
        now = self._clock()
        if now - self._peers_checked_seconds >= _PEERS_CHECK_SECONDS:
            self._peers_checked_seconds = now
            self._do_peers_run_all_users = self._peers.does_any_run_all_users()
        return self._do_peers_run_all_users
