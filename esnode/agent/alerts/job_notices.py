"""Tells the operator's webhooks that a job with `notify` has ended.

The journal says which jobs have ended, and a state file says which of those ends were delivered. So
a notice survives a restart or a reboot. A crash during a delivery can repeat one. For the
jobs of `--each`, see `sweep_notices`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec
import structlog
import trio

from esnode.agent.alerts.sweep_notices import (
    SweepEnd,
    is_left_to_summary,
    own_sweeps,
    sweep_end,
    sweep_of_job,
)
from esnode.base.clock import unix_seconds
from esnode.base.state_file import StateFile
from esnode.base.text import counted, duration
from esnode.control.alerts.delivery import Notification, Receiver
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.caller import Sweep
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.records import Result
from esnode.model.job_states import OWNED_PHASES, Phase

log = structlog.get_logger("esnode.alerts")

FILE_NAME = "job-notices.json"
GATHER_SECONDS = 60.0
"""Jobs often end close together, so one message covers a user's ends of this period."""
_BURST_COUNT = 6
_REFILL_SECONDS = 3600.0
"""A user gets a burst of messages and then one an hour, so at most 30 a day. Notices share their
URLs with alerts, and ntfy.sh refuses all messages after 250 a day."""
_KEPT_FOR_LAST_COUNT = 3
"""The part of the burst that only the end of a user's last job may use."""
_JOBS_NAMED_MAX = 5
_VERBS = {
    Result.FAILED: "failed",
    Result.INTERRUPTED: "was interrupted",
    Result.STOPPED: "was stopped",
    Result.SUCCEEDED: "succeeded",
}
"""In the order in which a message names several jobs."""

_End = tuple[str, float]
"""A job's ID and the time of its end, or a sweep's ID and 0."""


class _Delivered(msgspec.Struct):
    ends: dict[str, float] = {}
    """By job or sweep ID: the Unix time of the last end that every webhook has accepted."""
    refilled_at: dict[str, float] = {}
    """By UID: the Unix time from which the user has a whole burst of messages again."""


def needs_notice(job: Job) -> bool:
    """Whether a job has asked for a notice, and has ended in a way that its user does not know."""
    if job.spec is None or not job.spec.notifies or job.phase is not Phase.ENDED:
        return False
    if job.result is not Result.STOPPED:
        return not is_left_to_summary(job)
    # A forwarded request is recorded as "USER via NODE".
    requester = job.stop.by.partition(" via ")[0] if job.stop else None
    is_stopped_by_user = requester == job.owner.user
    # A final stop means that the job was cancelled, or continues on another node.
    return not (is_stopped_by_user or job.is_cancelled or job.is_final)


def latest_ends(jobs: Iterable[Job]) -> list[Job]:
    """Keep one end of each job. A job that was resumed can end twice before a message is sent."""
    by_time = sorted(jobs, key=lambda job: job.ended_unix_seconds or 0.0)
    return list({job.id: job for job in by_time}.values())


def notice_text(jobs: Sequence[Job], node: str) -> str:
    """Describe the ends of one user's jobs, without their commands, variables or output."""
    user = _user_of(jobs[0].owner)
    if len(jobs) == 1:
        (job,) = jobs
        return f"{job.name} of {user} {_verb(job)} on {node}{_details(job)}"
    ordered = sorted(jobs, key=lambda job: list(_VERBS.values()).index(_verb(job)))
    parts = [f"{job.name} {_verb(job)}{_details(job)}" for job in ordered[:_JOBS_NAMED_MAX]]
    others = Counter(str(job.result) for job in ordered[_JOBS_NAMED_MAX:])
    parts += (f"{count:,} more {result}" for result, count in others.items())
    return f"{counted(len(jobs), 'job')} of {user} ended on {node}. {'; '.join(parts)}"


def _user_of(owner: Owner) -> str:
    return owner.user or f"user {owner.uid}"


def _verb(job: Job) -> str:
    assert job.result is not None
    return _VERBS[job.result]


def _details(job: Job) -> str:
    text = ""
    started, ended = job.started_unix_seconds, job.shown_end_unix_seconds
    if job.total_run_seconds is not None:
        text = f" after {duration(job.total_run_seconds)}"
    elif started and ended and ended >= started:
        text = f" after {duration(job.limit_used_seconds + ended - started)}"
    if job.result is Result.SUCCEEDED:
        return text
    # A reason can go on with the names of processes and files, which a chat must not get.
    text += f": {job.public_reason.partition(';')[0]}"
    if job.result is not Result.FAILED and job.is_resumable:
        text += f". `esnode job resume {job.name}` starts it again"
    return text


class JobNotices:
    """The controller that delivers the notices of this node's jobs."""

    def __init__(
        self,
        webhooks: Sequence[Receiver],
        work: WorkloadManager,
        state_folder: Path,
        node_name: Callable[[], str],
    ) -> None:
        self._webhooks = webhooks
        self._work = work
        self._node_name = node_name
        self._file = StateFile(state_folder / FILE_NAME, _Delivered)
        self._delivered: dict[str, float] = {}
        self._refilled_at: dict[str, float] = {}
        self._due: dict[_End, Job | SweepEnd] = {}
        """The ends that some webhook has not accepted yet."""
        self._followed: set[Sweep] = set()
        """The sweeps that may still need a summary from this node."""
        self._accepted: dict[Receiver, set[_End]] = {hook: set() for hook in webhooks}
        self._has_news = trio.Event()

    def job_changed(self, job: Job) -> None:
        """Queue a notice if the job needs one."""
        end = job.id, job.ended_unix_seconds or 0.0
        if needs_notice(job) and self._delivered.get(job.id) != end[1]:
            self._due[end] = job
            self._has_news.set()
        if (sweep := sweep_of_job(job)) and sweep.id not in self._delivered:
            self._followed.add(sweep)
            self._has_news.set()

    async def run(self) -> None:
        """Deliver until cancelled. A failed delivery is repeated after each period."""
        stored = await self._file.load()
        self._delivered, self._refilled_at = stored.ends, stored.refilled_at
        await self._work.started.wait()
        for job in self._work.job_table:
            self.job_changed(job)
        while True:
            if not (self._due or self._followed):
                self._has_news = trio.Event()
                await self._has_news.wait()
            await trio.sleep(GATHER_SECONDS)
            await self._follow_sweeps()
            if ends := self._ends_to_send():
                await self._send_ends(ends)

    async def _follow_sweeps(self) -> None:
        """Queue the summary of each of this node's sweeps that has ended."""
        followed, self._followed = self._followed, set()
        sweeps = own_sweeps(self._work.job_table) if followed else {}
        for sweep in followed & sweeps.keys():
            members = sweeps[sweep]
            if sweep.id in self._delivered:
                continue
            if (results := await self._results_of(members)) is None:
                self._followed.add(sweep)
            elif (end := sweep_end(sweep, members, results)).is_news:
                self._due[sweep.id, 0.0] = end

    async def _results_of(self, jobs: Sequence[Job]) -> list[str] | None:
        """Return the known results of the jobs, on any node; None while one of them may go on."""
        if any(job.is_held for job in jobs):
            return None
        here = [str(job.result) for job in jobs if job.phase is Phase.ENDED]
        away = [job for job in jobs if job.phase is not Phase.ENDED]
        elsewhere = await self._work.deps.cluster.results_elsewhere(away) if away else []
        return None if elsewhere is None else here + elsewhere

    def _ends_to_send(self) -> dict[_End, Job | SweepEnd]:
        """Return the due ends of the users who may get a message now. The others' ends gather."""
        now = unix_seconds()
        # The upper bound keeps a backward step of the clock from silencing a user.
        self._refilled_at = {
            uid: min(seconds, now + _BURST_COUNT * _REFILL_SECONDS)
            for uid, seconds in self._refilled_at.items()
            if seconds > now
        }
        unfinished = self._work.job_table.held(*OWNED_PHASES)
        expect_more = {job.owner.uid for job in unfinished if job.spec and job.spec.notifies}
        expect_more -= {one.owner.uid for one in self._due.values() if isinstance(one, SweepEnd)}

        def may_notify(uid: int) -> bool:
            used_count = (self._refilled_at.get(str(uid), now) - now) / _REFILL_SECONDS
            kept_count = _KEPT_FOR_LAST_COUNT if uid in expect_more else 0
            return used_count + 1 <= _BURST_COUNT - kept_count

        return {end: job for end, job in self._due.items() if may_notify(job.owner.uid)}

    async def _send_ends(self, ends: dict[_End, Job | SweepEnd]) -> None:
        before = {webhook: set(accepted) for webhook, accepted in self._accepted.items()}
        async with trio.open_nursery() as nursery:
            for webhook in self._webhooks:
                nursery.start_soon(self._deliver, webhook, ends)
        accepted_ends = (
            end for hook in self._webhooks for end in self._accepted[hook] - before[hook]
        )
        for uid in {str(ends[end].owner.uid) for end in accepted_ends}:
            self._refilled_at[uid] = self._refilled_at.get(uid, unix_seconds()) + _REFILL_SECONDS
        await self._record(set.intersection(*self._accepted.values()))

    async def _deliver(self, webhook: Receiver, ends: dict[_End, Job | SweepEnd]) -> None:
        by_user: dict[int, dict[_End, Job | SweepEnd]] = {}
        for end, job in ends.items():
            if end not in self._accepted[webhook]:
                by_user.setdefault(job.owner.uid, {})[end] = job
        groups = list(by_user.values())
        if not groups:
            return
        notices = [self._notification(list(group.values())) for group in groups]
        count, answer = await webhook.deliver_some(notices)
        self._accepted[webhook].update(end for group in groups[:count] for end in group)
        if answer.failure:
            log.warning("job_notices_not_delivered", detail=answer.failure)

    async def _record(self, ends: Iterable[_End]) -> None:
        """Persist the delivered ends, and forget the jobs that have expired."""
        done = set(ends)
        self._delivered |= dict(sorted(done))
        known = {str(job.id) for job in self._work.job_table}
        known |= {sweep.id for sweep in own_sweeps(self._work.job_table)}
        self._delivered = {job: at for job, at in self._delivered.items() if job in known}
        self._due = {
            end: job for end, job in self._due.items() if end not in done and end[0] in known
        }
        for accepted in self._accepted.values():
            accepted &= self._due.keys()
        await self._file.save(_Delivered(self._delivered, self._refilled_at))

    def _notification(self, ends: Sequence[Job | SweepEnd]) -> Notification:
        """Return one message for the ends of one user."""
        node = self._node_name()
        user = _user_of(ends[0].owner)
        jobs = latest_ends(end for end in ends if isinstance(end, Job))
        sweeps = [end for end in ends if isinstance(end, SweepEnd)]
        texts = [notice_text(jobs, node)] if jobs else []
        texts += (sweep.text(user) for sweep in sweeps)
        has_failed = any(job.result is not Result.SUCCEEDED for job in jobs)
        has_failed |= not all(sweep.has_succeeded for sweep in sweeps)
        return Notification(
            labels={
                "alertname": "job-ended",
                "severity": "warning" if has_failed else "info",
                "node": node,
                "user": user,
            },
            summary=". ".join(texts),
            description="see `esnode jobs --all`",
            started_unix_seconds=unix_seconds(),
            ended_unix_seconds=unix_seconds(),
            is_notice=True,
        )
