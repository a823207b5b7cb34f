"""Migrates a Slurm job: claim, signal, requeue and hold, confirm the stop, steer, release.

The *marker* is a note in the job's AdminComment that records what esnode has done to the job. To
*claim* the job is to write that marker. To *steer* it is to exclude this node, or to require the
destination, before the hold is released. `blocked` is the reason why esnode may not act now.

Each step starts from the job's state in Slurm, so it can be repeated after a crash. Of several
nodes of one job, only the node named in the marker proceeds.
"""

from msgspec.structs import replace

from esnode.control.schedulers.model import Migration, SchedulerError, Step
from esnode.control.schedulers.slurm.client import SlurmClient
from esnode.control.schedulers.slurm.comments import (
    Marker,
    Phase,
    parse_options,
    read_marker,
    with_marker,
)
from esnode.control.schedulers.slurm.records import JobComment, JobRecord, NodeRecord, expand
from esnode.control.schedulers.slurm.signals import choose_signal


def obstacle_of(job: JobRecord) -> str:
    """Return why a job cannot be requeued on another node; empty if it can."""
    try:
        parse_options(job.comment)
    except SchedulerError as error:
        return str(error)
    marker = read_marker(job.admin_comment)
    is_pinned = job.required_nodes not in ("", marker and marker.required)
    obstacles = {
        "an interactive job cannot be requeued": not job.batch_flag,
        "heterogeneous jobs are not migrated": bool(job.heterogeneous_id),
        "the job does not allow requeueing; submit it with --requeue": not job.requeue,
        "the job is tied to its nodes by --nodelist": is_pinned,
        f"the job is {job.state.lower()}": job.state != "RUNNING",
        "the job has a hold, which a migration would release": job.priority == 0,
    }
    return next((text for text, applies in obstacles.items() if applies), "")


def rival_of(job: JobRecord, node: str, now: float) -> str:
    """Describe another node's migration of this run of the job; empty if there is none."""
    marker = read_marker(job.admin_comment)
    if marker is None or marker.node == node or marker.phase is Phase.RELEASED:
        return ""
    is_current = marker.restarts == job.restarts and now < marker.expires_unix_seconds
    return f"node {marker.node} is migrating the job" if is_current else ""


def _has_our_hold(job: JobRecord, marker: Marker) -> bool:
    """Whether the job is held by esnode's requeue, and not by an administrator."""
    is_ours = marker.phase is Phase.HELD and job.restarts == marker.restarts + 1
    return is_ours and job.priority == 0 and job.reason != "JobHeldAdmin"


class Requeuer:
    """Runs the steps of migrations from one node.

    The job's restart count tells the two halves apart. While it is unchanged, `_stop` signals and
    requeues the job. Once it has increased, `_restart` steers the job away, releases it and waits
    for its start. `_undo` removes esnode's changes when a migration ends or expires.
    """

    def __init__(self, client: SlurmClient, node: NodeRecord) -> None:
        self._client = client
        self._node = node

    async def advance(self, migration: Migration, now: float, blocked: str) -> Migration:
        """Run the current step."""
        job = await self._client.job(migration.job)
        if job is None:
            return migration.at(Step.FAILED, "Slurm has purged the job; resubmit it if unfinished")
        if migration.step is Step.PREPARING:
            return await self._claim(migration, job, blocked or rival_of(job, self._node.name, now))
        marker = read_marker(job.admin_comment)
        if marker and (marker.node, str(marker.restarts)) != (self._node.name, migration.attempt):
            return migration.at(Step.FAILED, f"node {marker.node} is migrating the job")
        if marker is None:  # an agent has undone it, or the site overwrote AdminComment
            phase = Phase.HELD if migration.step is Step.STOPPING else Phase.RELEASED
            marker = self._new_marker(migration, phase)
        if job.restarts == marker.restarts:
            return await self._stop(migration, job, marker, now, blocked)
        return await self._restart(migration, job, marker, now)

    def _new_marker(self, migration: Migration, phase: Phase) -> Marker:
        expires = int(migration.expires_unix_seconds)
        return Marker(phase, self._node.name, int(migration.attempt), expires)

    async def _claim(self, migration: Migration, job: JobRecord, blocked: str) -> Migration:
        """Write the marker that names this node as the one that migrates the job."""
        if str(job.restarts) != migration.attempt:
            blocked = "the job has already restarted"
        if reason := blocked or obstacle_of(job):
            return migration.at(Step.FAILED, reason)
        expires = migration.expires_unix_seconds + parse_options(job.comment).grace_seconds
        migration = migration.at(Step.SIGNALLING, expires_unix_seconds=expires)
        marker = self._new_marker(migration, Phase.CLAIMED)
        if earlier := read_marker(job.admin_comment):
            # An earlier migration's steering may still be in place, and must remain removable.
            marker = replace(marker, excluded=earlier.excluded, required=earlier.required)
        await self._mark(job, marker)
        return migration

    async def _stop(
        self, migration: Migration, job: JobRecord, marker: Marker, now: float, blocked: str
    ) -> Migration:
        """Signal the job, wait for its grace period, then requeue and hold it."""
        if job.state == "COMPLETING":
            return migration
        if job.state in ("COMPLETED", "FAILED"):
            return await self._requeue_exited(migration, job, marker)
        obstacle = obstacle_of(job)
        # Even a cancelled migration waits, because the job may yet exit on the signal.
        if now < migration.wait_until_unix_seconds and not obstacle:
            return migration
        if reason := obstacle or blocked:
            await self._undo(job, marker)
            return migration.at(Step.FAILED, reason)
        if migration.step is Step.SIGNALLING:
            return await self._signal(migration, job, marker, now)
        await self._mark(job, replace(marker, phase=Phase.HELD))
        await self._client.run("scontrol", "requeuehold", job.id)
        return migration.at(Step.STOPPING, "requeued and held until its processes have exited")

    async def _requeue_exited(
        self, migration: Migration, job: JobRecord, marker: Marker
    ) -> Migration:
        """Requeue a job that the signal may have ended, even during a pause."""
        options = parse_options(job.comment)
        is_sent = marker.phase is Phase.SIGNALLED or migration.step is Step.CHECKPOINTING
        if not (options.handles_signal and is_sent):
            return migration.at(Step.FAILED, f"the job {job.state.lower()} without being signalled")
        if job.end_time.isdigit() and int(job.end_time) > migration.expires_unix_seconds:
            return migration.at(Step.FAILED, f"the job {job.state.lower()} long after the signal")
        if job.state == "FAILED":
            remark = "the job failed after the signal; check that it wrote a checkpoint"
        elif options.requeues_on_exit_0:
            remark = "exit code 0 after the signal counted as a checkpoint (esnode:exit0=requeue)"
        else:
            return migration.at(Step.FAILED, "exited with 0, not requeued (esnode:exit0=complete)")
        # Slurm refuses to update the marker of a finished job, so do not hold it.
        await self._client.run("scontrol", "requeue", job.id)
        return replace(migration.at(Step.STOPPING, "exited and requeued"), remark=remark)

    async def _signal(
        self, migration: Migration, job: JobRecord, marker: Marker, now: float
    ) -> Migration:
        """Send the checkpoint signal if the job handles one, and start its grace period."""
        options = parse_options(job.comment)
        detail = "the job has no checkpoint signal"
        if options.handles_signal:
            script = await self._client.run("scontrol", "write", "batch_script", job.number, "-")
            has_steps = await self._client.has_steps(job)
            signal = choose_signal(options.signal, script, has_steps=has_steps)
            await self._mark(job, replace(marker, phase=Phase.SIGNALLED))
            receiver = ["--batch"] if signal.is_for_shell else []
            await self._client.run("scancel", *receiver, f"--signal={signal.name}", job.id)
            detail = f"sent {signal}, waiting {options.grace_seconds:g} s"
        until = now + options.grace_seconds
        return migration.at(Step.CHECKPOINTING, detail, wait_until_unix_seconds=until)

    async def _restart(
        self, migration: Migration, job: JobRecord, marker: Marker, now: float
    ) -> Migration:
        """Release the requeued job, and follow it until it runs again or the time is up."""
        # The job has left the queue: it runs again, or it has ended. A restart on this node is a
        # failure.
        if not job.is_pending and job.state != "COMPLETING":
            await self._undo(job, marker)
            if not job.nodes or job.state == "CANCELLED":
                return migration.at(Step.FAILED, f"the job is {job.state.lower()}")
            step = Step.FAILED if self._node.name in expand(job.nodes) else Step.DONE
            remark = migration.remark and f"; {migration.remark}"
            return migration.at(step, f"restarted on {job.nodes}{remark}")
        if now > migration.expires_unix_seconds:
            await self._undo(job, marker)
            detail = f"not restarted in time ({job.reason}); the job stays in Slurm's queue"
            return migration.at(Step.FAILED, detail)

        # The job is still completing its previous run.
        if not job.is_pending:
            return migration

        # In Slurm, a priority of 0 means that the job is held.
        was_requeued_unheld = marker.phase in (Phase.CLAIMED, Phase.SIGNALLED) and job.priority != 0
        if _has_our_hold(job, marker) or was_requeued_unheld:
            await self._steer_and_release(job, marker, migration.to)
            return migration.at(Step.STARTING, "released")
        if job.priority == 0:
            await self._undo(job, marker)
            return migration.at(Step.FAILED, f"the job has a hold that is not ours ({job.reason})")
        return migration.at(Step.STARTING, f"pending in Slurm ({job.reason})")

    async def _steer_and_release(self, job: JobRecord, marker: Marker, to: str) -> None:
        """Keep the job off this node, bind it to `to` if that is given, and remove the hold."""
        await self._unsteer(job, marker)
        # A drained node needs no exclusion, so the job may come back once the node has recovered.
        is_drained = self._node.own_drain or self._node.foreign_drain
        marker = replace(marker, excluded="" if is_drained else self._node.name, required=to)
        await self._mark(job, marker)
        if marker.excluded:
            excluded = [*await self._client.excluded_nodes(job.id), marker.excluded]
            await self._client.update(JobId=job.id, ExcNodeList=",".join(excluded))
        if to:
            await self._client.update(JobId=job.id, ReqNodeList=to)
        if job.priority == 0:
            await self._client.run("scontrol", "release", job.id)
        await self._mark(job, replace(marker, phase=Phase.RELEASED))

    async def recover_expired(self, now: float) -> list[str]:
        """Undo the expired holds and steering of any node. Return the jobs' ids."""

        def expired(admin_comment: str) -> Marker | None:
            marker = read_marker(admin_comment)
            return marker if marker and now > marker.expires_unix_seconds else None

        recovered = []
        for row in await self._client.rows(JobComment, "squeue", "-a", "--array", "--states=PD,RH"):
            job = await self._client.job(row.id) if expired(row.admin_comment) else None
            if job and (marker := expired(job.admin_comment)):
                try:
                    await self._undo(job, marker)
                except SchedulerError:
                    present = await self._client.job(job.id)
                    if present and present.is_pending:
                        raise
                    continue  # Slurm has just started the job, and the others still need help
                recovered.append(job.id)
        return recovered

    async def _undo(self, job: JobRecord, marker: Marker) -> None:
        """Remove our hold and steering. Slurm changes the node lists of pending jobs only."""
        if not job.is_pending and job.state not in ("RUNNING", "SUSPENDED", "COMPLETING"):
            return
        if job.is_pending:
            await self._unsteer(job, marker)
        if _has_our_hold(job, marker):
            await self._client.run("scontrol", "release", job.id)
        is_steered = not job.is_pending and (marker.excluded or marker.required)
        await self._mark(job, replace(marker, phase=Phase.RELEASED) if is_steered else None)

    async def _unsteer(self, job: JobRecord, marker: Marker) -> None:
        """Remove the excluded and the required node that the marker records."""
        if marker.excluded:
            others = [
                node
                for node in await self._client.excluded_nodes(job.id)
                if node != marker.excluded
            ]
            await self._client.update(JobId=job.id, ExcNodeList=",".join(others))
        if marker.required and job.required_nodes == marker.required:
            await self._client.update(JobId=job.id, ReqNodeList="")

    async def _mark(self, job: JobRecord, marker: Marker | None) -> None:
        await self._client.update(JobId=job.id, AdminComment=with_marker(job.admin_comment, marker))
