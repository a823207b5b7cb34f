"""Implements `Backend` with Slurm's commands.

`Backend` is what esnode needs from a scheduler: to drain this node, to publish its *headroom* (how
much of the rack's power budget is spare), and to migrate its jobs. A job's `attempt` is its restart
count. `seen` holds the IDs of the jobs that telemetry finds on the GPUs. A *marker* is esnode's
note in a job's AdminComment, and a SLUID is the unique job ID of recent Slurm releases.
"""

import random
import socket
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import trio
from msgspec.structs import replace

from cluster.base.rows import printable
from esnode.base.clock import unix_seconds
from esnode.base.thread_pools import thread_pool
from esnode.config import Config
from esnode.control.schedulers.model import (
    Headroom,
    Migration,
    Reason,
    SchedulerError,
    SchedulerNode,
)
from esnode.control.schedulers.slurm.client import SlurmClient
from esnode.control.schedulers.slurm.comments import (
    parse_options,
    parse_power_option,
    parse_reserve_option,
    read_marker,
)
from esnode.control.schedulers.slurm.records import (
    DRAIN_PREFIX,
    JobRecord,
    NodeRecord,
    SluidJobRecord,
    allocated_gpus,
    count_gpus,
    expand,
)
from esnode.control.schedulers.slurm.requeue import Requeuer, obstacle_of, rival_of
from esnode.control.schedulers.slurm.weight import NodeWeight
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob

RELIST_POLLS = 10
"""Jobs are read again this rarely while the node's allocation is stable."""
_SINGLE_JOBS_MAX = 16
"""With more jobs than this on the node, one list of the whole queue replaces a query for each."""
_ACTIVE_STATES = ("RUNNING", "SUSPENDED", "COMPLETING")


class SlurmBackend:
    """Drains one Slurm node and migrates its jobs.

    A drain is Slurm's DRAIN state with esnode's prefix in the reason. `NodeWeight` publishes the
    headroom, and `Requeuer` runs the migrations. Every agent queries the same slurmctld, so the
    list of jobs is cached while the node's allocation is unchanged.
    """

    opt_in_advice = "submit it with --comment=esnode:migrate, or see scheduler_migrate"
    drain_command = "scontrol update NodeName={} State=DRAIN Reason=maintenance"
    can_choose_destination = True
    _node: NodeRecord

    def __init__(
        self,
        client: SlurmClient,
        config: Config,
        folder: Path,
        *,
        agent_count: Callable[[], int],
        audit: Callable[..., Awaitable[None]],
    ) -> None:
        self._client = client
        self._config = config
        self._agent_count = agent_count
        self._audit = audit
        self._name = config.slurm_node_name or ""
        self._weight = NodeWeight(client, folder / "slurm-weight.json")
        self._sets_weights = {"on": True, "off": False}.get(config.slurm_headroom_weights)
        """None until `set_headroom` has checked whether Slurm places jobs by topology."""
        self._jobs: list[SchedulerJob] = []
        self._allocation: object = None
        self._relist_at = 0.0
        self._random = random.Random()

    async def read_node(self) -> SchedulerNode:
        """Fetch this node."""
        if not self._name:
            self._name = await self._find_name()
        name = self._name
        rows = await self._client.rows(NodeRecord, "sinfo", "--all", "--Node", f"--nodes={name}")
        if not rows:
            raise SchedulerError(f"no Slurm partition has a node {name}; set slurm_node_name")
        node = rows[0]
        self._node = node
        await self._weight.observe(node)
        return SchedulerNode(name=name, drain=node.own_drain, foreign_drain=node.foreign_drain)

    async def _find_name(self) -> str:
        names = (await self._client.run("scontrol", "show", "aliases")).split()
        if len(names) > 1:
            raise SchedulerError(f"this host has {len(names)} Slurm nodes; set slurm_node_name")
        return names[0] if names else socket.gethostname().partition(".")[0]

    async def read_jobs(
        self, seen: frozenset[str], *, is_urgent: bool = False
    ) -> list[SchedulerJob]:
        """Return this node's jobs, listing them again only if they may have changed."""
        node = self._node
        now = trio.current_time()
        # In a query for one node, the state and the GPUs are current, but the CPUs can lag.
        allocation = node.is_idle, node.has_flag("completing"), node.cpus, node.gres_used, seen
        if node.is_idle and not seen:
            self._jobs = []
        elif (
            is_urgent
            or allocation != self._allocation
            or now >= self._relist_at
            or await self._has_stale_job(seen)
        ):
            self._jobs = await self._read_local_jobs(seen) or await self._read_queue(seen)
            self._relist_at = now + RELIST_POLLS * self._config.scheduler_interval
        self._allocation = allocation
        return self._jobs

    async def local_jobs(self) -> Collection[str]:
        """Ask this node's step daemons."""
        return await self._client.local_job_numbers(self._name)

    async def warn(self, job: SchedulerJob, reason: str, message: str) -> None:
        """Do nothing: Slurm has no events, and `esnode why` shows the warning."""

    async def _read_local_jobs(self, seen: frozenset[str]) -> list[SchedulerJob]:
        """Query the jobs that have a step here, at a cost that the queue's length does not change.

        Empty unless they account for every allocated GPU. A drained node needs the complete list.
        """
        node = self._node
        if node.has_flag("drain", "completing"):
            return []
        numbers = await self._client.local_job_numbers(node.name)
        if len(numbers) > _SINGLE_JOBS_MAX:
            return []
        rows = [await self._client.job(number) for number in sorted(numbers, key=int)]
        jobs = [
            await self._describe(row, seen)
            for row in rows
            if row and row.state in _ACTIVE_STATES and node.name in expand(row.nodes)
        ]
        is_complete = sum(job.gpu_count or 0 for job in jobs) == count_gpus(node.gres_used)
        return jobs if is_complete else []

    async def _read_queue(self, seen: frozenset[str]) -> list[SchedulerJob]:
        """List the node's jobs; slurmctld sends the whole queue for this."""
        rows = await self._client.jobs("--all", f"--nodelist={self._node.name}")
        return [await self._describe(row, seen) for row in rows if not row.is_pending]

    async def _has_stale_job(self, observed_jobs: frozenset[str]) -> bool:
        """Check GPU jobs that telemetry cannot see: a successor may have the same allocation."""
        for job in self._jobs:
            if job.gpu_count and not {job.id, job.cgroup_id} & observed_jobs:
                row = await self._client.job(job.id)
                if not row or (row.state.lower(), str(row.restarts)) != (job.state, job.attempt):
                    return True
        return False

    async def _describe(self, row: JobRecord, seen: frozenset[str]) -> SchedulerJob:
        job = await self._with_gpus(row)
        if isinstance(row, SluidJobRecord) and row.sluid in seen:
            return replace(job, cgroup_id=row.sluid)
        return job

    async def _with_gpus(self, row: JobRecord) -> SchedulerJob:
        """Describe a job. Query its GPUs only once for each run."""
        known = next((job for job in self._jobs if job.id == row.id), None)
        if known and row.state == "COMPLETING":  # a requeue has already counted the next run
            return replace(known, state="stopping", obstacle=obstacle_of(row))
        if known and known.attempt == str(row.restarts):
            return _job_of(row, None if known.gpu_count is None else known.gpu_indices)
        details = await self._client.run("scontrol", "--details", "show", "job", row.id)
        gpus = await trio.to_thread.run_sync(
            allocated_gpus,
            details,
            self._name,
            abandon_on_cancel=True,
            limiter=thread_pool(__name__),
        )
        return _job_of(row, gpus)

    async def set_drain(self, reason: Reason | None) -> None:
        """Slurm has no conditional update, so read the node again just before the write."""
        node = await self.read_node()
        if reason and not node.foreign_drain:
            text = printable(f"{DRAIN_PREFIX}{reason}"[:200])
            await self._client.update(NodeName=node.name, State="DRAIN", Reason=text)
        elif node.drain:  # unlike RESUME, this leaves a node that is down as it is
            await self._check_health()
            await self._client.update(NodeName=node.name, State="UNDRAIN")

    async def _check_health(self) -> None:
        """Slurm does not record a failed epilog on a drained node, so ask the site's own check."""
        if (program := self._config.slurm_undrain_check) is None:
            return
        failure = await self._client.check_failure(program)
        if not (await self.read_node()).drain:
            raise SchedulerError("the drain was changed during slurm_undrain_check")
        if failure:
            text = printable(f"Health check {failure} ({program})"[:200])
            await self._client.update(NodeName=self._name, State="DRAIN", Reason=text)
            raise SchedulerError(f"slurm_undrain_check {failure}; an administrator must resume it")

    def shows_headroom(self, headroom: Headroom | None) -> bool:
        """Whether the node's weight matches the headroom."""
        shown = None if self._sets_weights is False else headroom
        return self._node.weight == self._weight.wanted(shown)

    async def set_headroom(self, headroom: Headroom | None) -> None:
        """Set the node's weight."""
        if self._sets_weights is None:
            self._sets_weights = not await self._client.has_topology()
        await self.read_node()
        await self._weight.set(self._node, headroom if self._sets_weights else None)

    async def check_migration(self, job: SchedulerJob, among: Collection[str] | None) -> str:
        """Return the lowest-weight node of the job's partition that has room."""
        row = await self._client.job(job.id)
        if row is None or str(row.restarts) != job.attempt:
            raise SchedulerError("the job no longer runs on this node")
        if reason := obstacle_of(row) or rival_of(row, self._name, unix_seconds()):
            raise SchedulerError(reason)
        marker = read_marker(row.admin_comment)
        # The next migration removes an exclusion that esnode added, so that node is usable.
        unusable = set(await self._client.excluded_nodes(job.id)) - {marker and marker.excluded}
        unusable.update(expand(row.nodes))
        nodes = await self._client.rows(NodeRecord, "sinfo", "--Node", "--partition", row.partition)

        # The sort is stable, so shuffling first breaks ties between equal weights at random.
        self._random.shuffle(nodes)
        for node in sorted(nodes, key=lambda node: node.weight):
            is_allowed = node.name not in unusable and (among is None or node.name in among)
            if is_allowed and node.has_room(row, job.gpu_count or 0):
                return node.name
        tried = f" (tried {', '.join(sorted(among)[:5])})" if among else ""
        raise SchedulerError(f"no other node of partition {row.partition} has room{tried}")

    async def advance(self, migration: Migration, now: float, blocked: str) -> Migration:
        """Run the current step of a migration."""
        return await Requeuer(self._client, self._node).advance(migration, now, blocked)

    async def clean_up(self, now: float) -> None:
        """Recover other nodes' jobs. All agents together search about once per interval."""
        agents = max(RELIST_POLLS, self._agent_count())
        if self._config.control_scheduler == "enforce" and self._random.randrange(agents) == 0:
            for job in await Requeuer(self._client, self._node).recover_expired(now):
                line = f"job {job}: removed the hold and steering of an expired migration"
                await self._audit(line, target=f"job {job}")


def _job_of(row: JobRecord, gpus: tuple[int, ...] | None) -> SchedulerJob:
    obstacle = obstacle_of(row)
    watts, limit_error = parse_power_option(row.comment)
    reserve, reserve_error = parse_reserve_option(row.comment)
    class_names = {"qos": row.qos.lower(), "partition": row.partition}
    labels = {key: text for key, text in class_names.items() if text}
    classes = tuple(f"{key}:{text}" for key, text in labels.items())
    labels["user"] = str(row.uid)
    if row.account:
        labels["account"] = row.account
    return SchedulerJob(
        id=row.id,
        attempt=str(row.restarts),
        cgroup_id=row.number,
        name=row.name,
        user=row.user,
        uid=row.uid,
        state=row.state.lower(),
        started_unix_seconds=int(row.start_time) if row.start_time.isdigit() else None,
        is_first_run=not row.restarts,
        classes=classes,
        labels=labels,
        gang=row.id if len(expand(row.nodes)) > 1 else "",
        gpu_count=None if gpus is None else len(gpus),
        gpu_indices=gpus or (),
        opt_in=None if obstacle else parse_options(row.comment).migrate,
        obstacle=obstacle,
        power_limit_watts=watts,
        power_limit_error=limit_error,
        power_reserve=reserve,
        power_reserve_error=reserve_error,
    )
