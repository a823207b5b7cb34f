"""What the cluster's order means for jobs that would join a shared GPU.

Room on a shared GPU is handed out in order: a job that fits is *promised* its bytes, and later jobs
get only the rest. Otherwise the GPU's own node would always take freed room first.

A stream of small jobs could keep a shared GPU from ever becoming free. To prevent that, each
blocked job *awaits* as many shared GPUs as it needs, the emptiest of every node that it could use,
and no job behind it joins those.
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import field
from itertools import islice
from typing import NamedTuple

from cluster.base.structs import dataclass
from cluster.migration.queue_rules import QueueRules
from esnode.jobs.placement.rules.cluster_order import Plan, QueueState, Turn
from esnode.jobs.placement.rules.queue_report import Group, QueueReport, SharedGpu
from esnode.jobs.placement.rules.sharing import allowed_bytes

_EXAMINED_JOBS_MAX = 512
"""Bounds the cost of a long queue. Later jobs count as behind all of these."""


class _Ahead(NamedTuple):
    """What the jobs ahead of a place in the order have claimed."""

    awaited: Counter[str]
    """By node: a number of GPUs."""
    promised_bytes: Counter[tuple[str, str]]
    """By node and GPU."""


@dataclass(slots=True, kw_only=True)
class SharedOrder:
    """The shared GPUs of all nodes, and the waiting jobs' claims on them."""

    gpus: Mapping[str, tuple[SharedGpu, ...]] = field(default_factory=dict)
    """By node, emptiest first."""
    ahead_of: dict[str, _Ahead] = field(default_factory=dict)
    """By waiting shared job."""
    ahead_of_others: _Ahead = field(default_factory=lambda: _Ahead(Counter(), Counter()))
    joins: list[Turn] = field(default_factory=list)
    """The jobs that are promised room, each with the GPU's node."""

    def kept_gpus(self, job: str, node: str, declared_bytes: int) -> tuple[str, ...]:
        """Return the UUIDs of a node's shared GPUs that a job must leave to earlier jobs."""
        ahead = self.ahead_of.get(job, self.ahead_of_others)
        return tuple(
            gpu.uuid
            for position, gpu in enumerate(self.gpus.get(node, ()))
            if position < ahead.awaited[node]
            or ahead.promised_bytes[node, gpu.uuid] > max(0, gpu.left_bytes - declared_bytes)
        )

    def claimed_bytes(self, node: str) -> dict[str, float]:
        """Return, by UUID, the room on a node that a job behind all others cannot get."""
        awaited, promised_bytes = self.ahead_of_others
        return {
            gpu.uuid: math.inf if position < awaited[node] else promised_bytes[node, gpu.uuid]
            for position, gpu in enumerate(self.gpus.get(node, ()))
        }

    def nodes_with_room(
        self, job: str, user: str, declared_bytes: int, *, may_add_gpu: bool
    ) -> list[str]:
        """Return the nodes on which a waiting job could join a GPU.

        Without `may_add_gpu`, only the GPUs on which the user already has a job count.
        """
        rooms = self.rooms_for(job, user, declared_bytes, may_add_gpu=may_add_gpu)
        return list(dict.fromkeys(node for _, node, _ in rooms))

    def rooms_for(
        self, job: str, user: str, declared_bytes: int, *, may_add_gpu: bool
    ) -> Iterator[tuple[int, str, str]]:
        """Yield the bytes left, the node and the UUID of each GPU that a job could join."""
        ahead = self.ahead_of.get(job, self.ahead_of_others)
        for node, gpus in self.gpus.items():
            for gpu in reversed(gpus[ahead.awaited[node] :]):
                left_bytes = gpu.left_bytes - ahead.promised_bytes[node, gpu.uuid]
                if left_bytes >= declared_bytes and gpu.admits(user, may_add_gpu=may_add_gpu):
                    yield left_bytes, node, gpu.uuid


def plan_sharing(reports: Mapping[str, QueueReport], rules: QueueRules, plan: Plan) -> SharedOrder:
    """Pass over the waiting jobs in order, and note the room and the GPUs that they claim."""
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
        if group.shared_bytes and _promise_room(order, turn, nodes, may_add_gpu=is_within_limit):
            continue
        if turn.is_start or not is_within_limit:
            continue
        awaited = order.ahead_of_others.awaited.copy()
        for node in nodes:
            report = reports[node]
            if turn.node in ("", node) and group.gpu_count <= report.gpu_count:
                held_count = report.free_gpu_count if turn.node else 0
                awaited[node] += max(1, group.gpu_count - held_count)
        order.ahead_of_others = order.ahead_of_others._replace(awaited=awaited)
    return order


def _promise_room(order: SharedOrder, turn: Turn, nodes: set[str], *, may_add_gpu: bool) -> bool:
    """Give a shared job its place, and the room that it would choose. False if there is none."""
    group = turn.group
    ahead = order.ahead_of_others
    if turn.job_index < len(group.jobs):
        order.ahead_of[group.jobs[turn.job_index].job] = ahead
    rooms = order.rooms_for("", group.user, group.shared_bytes, may_add_gpu=may_add_gpu)
    chosen = min(
        (room for room in rooms if room[1] in nodes),
        key=lambda room: (room[1] != turn.owner, room[0]),  # its own node, then the fullest GPU
        default=None,
    )
    if chosen is None:
        return False
    _, node, uuid = chosen
    promised = ahead.promised_bytes + Counter({(node, uuid): allowed_bytes(group.shared_bytes)})
    order.ahead_of_others = ahead._replace(promised_bytes=promised)
    order.joins.append(turn._replace(node=node, is_start=True))
    return True


def _is_within_limit(group: Group, rules: QueueRules, plan: Plan) -> bool:
    limit = rules.limits_of(group.user).gpu_count if rules.limits else None
    return limit is None or plan.held_gpus.get(group.user, 0) + group.gpu_count <= limit
