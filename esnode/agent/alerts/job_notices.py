"""Tells the operator's webhooks that a job with `notify` has ended.

The journal says which jobs have ended, and a state file says which of those ends were delivered. So
a notice survives a restart or a reboot. A crash during a delivery can repeat one.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec
import structlog
import trio

from esnode.base.clock import unix_seconds
from esnode.base.state_file import StateFile
from esnode.base.text import counted, duration
from esnode.control.alerts.delivery import Notification, Receiver
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.model.job_states import OWNED_PHASES, Phase

log = structlog.get_logger("esnode.alerts")

FILE_NAME = "job-notices.json"
GATHER_SECONDS = 60.0
"""A sweep's jobs end close together, so one message covers a user's ends of this period."""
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


class _Delivered(msgspec.Struct):
    ends: dict[str, float] = {}
    """By job ID: the Unix time of the last end that every webhook has accepted."""
    refilled_at: dict[str, float] = {}
    """By UID: the Unix time from which the user has a whole burst of messages again."""


def needs_notice(job: Job) -> bool:
    """Whether a job has asked for a notice, and has ended in a way that its user does not know."""
    if job.spec is None or not job.spec.notifies or job.phase is not Phase.ENDED:
        return False
    if job.result is not Result.STOPPED:
        return True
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
    user = _user_of(jobs[0])
    if len(jobs) == 1:
        (job,) = jobs
        return f"{job.name} of {user} {_verb(job)} on {node}{_details(job)}"
    ordered = sorted(jobs, key=lambda job: list(_VERBS.values()).index(_verb(job)))
    parts = [f"{job.name} {_verb(job)}{_details(job)}" for job in ordered[:_JOBS_NAMED_MAX]]
    others = Counter(str(job.result) for job in ordered[_JOBS_NAMED_MAX:])
    parts += (f"{count:,} more {result}" for result, count in others.items())
    return f"{counted(len(jobs), 'job')} of {user} ended on {node}. {'; '.join(parts)}"


def _user_of(job: Job) -> str:
    return job.owner.user or f"user {job.owner.uid}"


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
        self._due: dict[tuple[str, float], Job] = {}
        """By job ID and time: the ends that some webhook has not accepted yet."""
        self._accepted: dict[Receiver, set[tuple[str, float]]] = {hook: set() for hook in webhooks}
        self._has_news = trio.Event()

    def job_changed(self, job: Job) -> None:
        """Queue a notice if the job needs one."""
        end = job.id, job.ended_unix_seconds or 0.0
        if needs_notice(job) and self._delivered.get(job.id) != end[1]:
            self._due[end] = job
            self._has_news.set()

    async def run(self) -> None:
        """Deliver until cancelled. A failed delivery is repeated after each period."""
        stored = await self._file.load()
        self._delivered, self._refilled_at = stored.ends, stored.refilled_at
        await self._work.started.wait()
        for job in self._work.job_table:
            self.job_changed(job)
        while True:
            if not self._due:
                self._has_news = trio.Event()
                await self._has_news.wait()
            await trio.sleep(GATHER_SECONDS)
            if ends := self._ends_to_send():
                await self._send_ends(ends)

    def _ends_to_send(self) -> dict[tuple[str, float], Job]:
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

        def may_notify(uid: int) -> bool:
            used_count = (self._refilled_at.get(str(uid), now) - now) / _REFILL_SECONDS
            kept_count = _KEPT_FOR_LAST_COUNT if uid in expect_more else 0
            return used_count + 1 <= _BURST_COUNT - kept_count

        return {end: job for end, job in self._due.items() if may_notify(job.owner.uid)}

    async def _send_ends(self, ends: dict[tuple[str, float], Job]) -> None:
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

    async def _deliver(self, webhook: Receiver, ends: dict[tuple[str, float], Job]) -> None:
        by_user: dict[int, dict[tuple[str, float], Job]] = {}
        for end, job in ends.items():
            if end not in self._accepted[webhook]:
                by_user.setdefault(job.owner.uid, {})[end] = job
        groups = list(by_user.values())
        if not groups:
            return
        notices = [self._notification(latest_ends(group.values())) for group in groups]
        count, answer = await webhook.deliver_some(notices)
        self._accepted[webhook].update(end for group in groups[:count] for end in group)
        if answer.failure:
            log.warning("job_notices_not_delivered", detail=answer.failure)

    async def _record(self, ends: Iterable[tuple[str, float]]) -> None:
        """Persist the delivered ends, and forget the jobs that have expired."""
        done = set(ends)
        self._delivered |= dict(sorted(done))
        known = {str(job.id) for job in self._work.job_table}
        self._delivered = {job: at for job, at in self._delivered.items() if job in known}
        self._due = {
            end: job for end, job in self._due.items() if end not in done and job.id in known
        }
        for accepted in self._accepted.values():
            accepted &= self._due.keys()
        await self._file.save(_Delivered(self._delivered, self._refilled_at))

    def _notification(self, jobs: Sequence[Job]) -> Notification:
        node = self._node_name()
        has_failed = any(job.result is not Result.SUCCEEDED for job in jobs)
        return Notification(
            labels={
                "alertname": "job-ended",
                "severity": "warning" if has_failed else "info",
                "node": node,
                "user": _user_of(jobs[0]),
            },
            summary=notice_text(jobs, node),
            description="see `esnode jobs --all`",
            started_unix_seconds=unix_seconds(),
            ended_unix_seconds=unix_seconds(),
            is_notice=True,
        )
