"""What the cluster's order means for jobs that would join a shared GPU.

The order assigns only whole GPUs. A stream of small jobs could therefore keep a shared GPU from
ever becoming free. To prevent that, each blocked job *awaits* as many shared GPUs as it needs, the
emptiest of every node that it could use, and no job behind it joins those.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import field
from itertools import islice

from cluster.base.structs import dataclass
from cluster.migration.queue_rules import QueueRules
from esnode.jobs.placement.rules.cluster_order import Plan, QueueState
from esnode.jobs.placement.rules.queue_report import Group, QueueReport, SharedGpu

_EXAMINED_JOBS_MAX = 512
"""Bounds the cost of a long queue. Later jobs count as behind all of these."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedOrder:
    """The shared GPUs of all nodes, and how many of them are awaited."""

    gpus: Mapping[str, tuple[SharedGpu, ...]] = field(default_factory=dict)
    """By node, emptiest first."""
    awaited_ahead: dict[str, Counter[str]] = field(default_factory=dict)
    """By waiting shared job and node: the number of GPUs that earlier jobs await."""
    awaited: Counter[str] = field(default_factory=Counter)
    """By node: the number of GPUs that all jobs await."""

    def awaited_gpus(self, job: str, node: str) -> tuple[str, ...]:
        """Return the UUIDs of a node's shared GPUs that a waiting job must not join."""
        count = self.awaited_ahead.get(job, self.awaited)[node]
        return tuple(gpu.uuid for gpu in self.gpus.get(node, ())[:count])

    def nodes_with_room(
        self, job: str, user: str, declared_bytes: int, *, may_add_gpu: bool
    ) -> Iterator[str]:
        """Yield the nodes on which a waiting job could join a GPU.

        Without `may_add_gpu`, only the GPUs on which the user already has a job count.
        """
        awaited = self.awaited_ahead.get(job, self.awaited)
        for node, gpus in self.gpus.items():
            if any(
                gpu.left_bytes >= declared_bytes and (may_add_gpu or user in gpu.users)
                for gpu in gpus[awaited[node] :]
            ):
                yield node


def plan_sharing(reports: Mapping[str, QueueReport], rules: QueueRules, plan: Plan) -> SharedOrder:
    """Pass over the waiting jobs in order, and count the shared GPUs that they await."""
    gpus = {node: report.shared_gpus for node, report in reports.items() if report.shared_gpus}
    order = SharedOrder(gpus=dict(sorted(gpus.items())))
    if not gpus:
        return order
    planned = {(turn.owner, turn.group.key, turn.job_index): turn for turn in plan.turns}
    for turn in islice(QueueState(reports, rules).remaining_turns(), _EXAMINED_JOBS_MAX):
        group = turn.group
        turn = planned.get((turn.owner, group.key, turn.job_index), turn)
        is_within_limit = _is_within_limit(group, rules, plan)
        nodes = {node for node in gpus if group.nodes is None or node in group.nodes}
        if group.shared_bytes:
            job = group.jobs[turn.job_index].job if turn.job_index < len(group.jobs) else ""
            if job:
                order.awaited_ahead[job] = Counter(order.awaited)
            with_room = order.nodes_with_room(
                job, group.user, group.shared_bytes, may_add_gpu=is_within_limit
            )
            if not nodes.isdisjoint(with_room):
                continue
        if turn.is_start or not is_within_limit:
            continue
        for node in nodes:
            report = reports[node]
            if turn.node in ("", node) and group.gpu_count <= report.gpu_count:
                held_count = report.free_gpu_count if turn.node else 0
                order.awaited[node] += max(1, group.gpu_count - held_count)
    return order


def _is_within_limit(group: Group, rules: QueueRules, plan: Plan) -> bool:
    limit = rules.limits_of(group.user).gpu_count if rules.limits else None
    return limit is None or plan.held_gpus.get(group.user, 0) + group.gpu_count <= limit
