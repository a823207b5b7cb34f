"""Follows jobs to their end, through migrations, recoveries and restarts of agents.

A job is watched through one node that has or had it. That node traces the job along its migrations.
When the node is silent or the trace breaks, the job is searched for again in the whole cluster.
"""

import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, cast

from esnode.base.clock import monotonic_seconds
from esnode.model.documents.jobs import ClusterJob, ClusterJobList, JobDocument, JobIdentity
from esnode.model.job_states import UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.model.routes.jobs import JOB
from esnode.sdk.base.errors import EsnodeError, TimedOut
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import QUERY_SECONDS, LocatedJob
from esnode.sdk.jobs.job_search import locate_job, search_jobs
from esnode.sdk.jobs.jobs import (
    TERMINAL_PHASES,
    WATCH_ELSEWHERE_SECONDS,
    WATCH_SECONDS,
    fetch_cluster_jobs,
    fetch_job,
    fetch_trace,
    trace_line,
)

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

_LOST_SECONDS = 30.0
"""How long no node may know a job before it counts as lost. A recovery takes a few seconds."""
_RESULT_LOST = (
    "its result went with {node}, which was removed. The job was not recovered, so it had either "
    "succeeded or had no backup; check its output before you submit it again"
)
_OTHERS_PER_POLL = 4
"""Later jobs are polled in turns, so that their results are known if their node then goes down."""
_TEMPORARY_REFUSALS = ("starting", "cluster-unavailable", "node-unreachable")


class JobWatch:
    """What is known of one job during a wait."""

    def __init__(
        self,
        session: Session,
        endpoint: "AgentEndpoint",
        record: JobIdentity,
        fetch: "Callable[[AgentEndpoint, str], JobDocument]" = fetch_job,
    ) -> None:
        self._session = session
        self._endpoint = endpoint
        """The node through which the job is watched."""
        self._fetch = fetch
        self._node_name = ""
        """The job's last known node; empty if that is the agent's own."""
        self._endpoints: dict[str, AgentEndpoint] = {}
        """The nodes that are known to have had the job, by name."""
        self._missing_since_seconds: float | None = None
        self.document = cast("JobDocument", {"schema": JOB.schema, "spec": None, **record})
        self.status_text = ""
        self.has_ended = False

    @classmethod
    def of(cls, session: Session, job: LocatedJob, *, needs_spec: bool = True) -> "JobWatch":
        """Watch a job through the agent's own node if possible, which needs no forwarding.

        Without `needs_spec`, a job whose record has its final result is not read again.
        """
        record = job.owner.record
        if not needs_spec and record["phase"] == Phase.ENDED and _has_final_result(record):
            watch = cls(session, job.owner.endpoint, record)
            watch.has_ended = True
            return watch
        node = next((node for node in job.nodes if not node.is_remote), job.owner)
        watch = cls(session, node.endpoint, node.record)
        watch._node_name = job.owner.name
        watch._endpoints = {node.name: node.endpoint for node in job.nodes}
        return watch

    @property
    def is_elsewhere(self) -> bool:
        """Whether a poll makes the agent query other nodes."""
        return bool(self.document.get("to_node")) or self._missing_since_seconds is not None

    def poll(self) -> None:
        """Update the job's document and status."""
        from esnode.client import AgentRefused, AgentUnreachable

        is_found = self._read()
        # A copy that a recovery or a reclaim has superseded ends as stopped, or is forgotten.
        is_final = self.has_ended and self.document["result"] not in (JobState.STOPPED, None)
        if is_final or (is_found and not self.has_ended):
            self._missing_since_seconds = None
            return
        # If the search fails, the job's last status stands, and the next poll tries again.
        with contextlib.suppress(AgentRefused, AgentUnreachable, EsnodeError):
            if self._switch_to_later_owner():
                self.has_ended = False
                self._missing_since_seconds = None
                self._read()
            elif not self.has_ended:
                self._consult_backups()

    def _read(self) -> bool:
        """Read the job from the watched node; return whether its state is known."""
        from esnode.client import AgentRefused, AgentUnreachable

        job_id = self.document["id"]
        try:
            document = self._fetch(self._endpoint, job_id)
            trace = fetch_trace(self._endpoint, job_id) if document["phase"] == Phase.GONE else None
        except AgentUnreachable:  # jobs survive an agent's restart
            self.status_text = "the agent does not answer"
            return False
        except AgentRefused as refused:
            if refused.code not in _TEMPORARY_REFUSALS:
                raise
            self.status_text = str(refused)
            return False
        self.status_text = document["state"]
        if trace is not None:
            self.status_text = trace_line(trace)
            self._node_name = trace["node_name"] or ""
            document = {
                **document,
                "phase": trace["phase"] or Phase.GONE,
                "state": trace["result"] or "lost",
                "result": trace["result"],
                "reason": trace["reason"] or trace["trouble"],
                "is_cancelled": trace.get("is_cancelled", False),
                "to_node": trace["node_name"],
            }
            if document["phase"] in TERMINAL_PHASES:
                document = self._with_final_values(document, can_be_asked=not trace["trouble"])
        self.document = document
        self.has_ended = document["phase"] in TERMINAL_PHASES
        return document["phase"] != Phase.GONE

    def _with_final_values(self, traced: JobDocument, *, can_be_asked: bool) -> JobDocument:
        """Replace the record of a node that the job has left by that of the node where it ended."""
        from esnode.client import AgentRefused, AgentUnreachable

        with contextlib.suppress(AgentRefused, AgentUnreachable, EsnodeError):
            if can_be_asked:
                final = self._fetch(self._last_endpoint(), traced["id"])
                if final["result"] == traced["result"]:  # otherwise the job was just resumed
                    return {**final, "to_node": traced["to_node"]}
        # The old record's end is the time at which the job left that node.
        return {**traced, "ended_at": None}

    def _last_endpoint(self) -> "AgentEndpoint":
        if known := self._endpoints.get(self._node_name):
            return known
        return locate_job(self._session, self.document["id"]).owner.endpoint

    def _switch_to_later_owner(self) -> bool:
        """Watch the job through its present node, if that is another one and answers."""
        jobs, _ = search_jobs(self._session, self.document["id"], with_history=True)
        for job in jobs:
            owner = job.owner
            is_later = owner.record["epoch"] >= self.document["epoch"]
            is_same = self.has_ended and owner.record["phase"] == Phase.ENDED
            if owner.record["phase"] != Phase.GONE and is_later and not is_same:
                self._endpoint = owner.endpoint
                self._node_name = owner.name
                return True
        return False

    def _consult_backups(self) -> None:
        """End the wait if the job is known to have ended, or can no longer come back."""
        listing = self._listing(is_all=True)
        row = next((job for job in listing["jobs"] if job["id"] == self.document["id"]), None)
        if row is not None and row["state"] == JobState.HELD:
            self._node_name = row["node_name"]
            self.status_text = f"is on {row['node_name']}, which is unreachable; {row['why']}"
        if row is not None and (result := _known_result(row)):
            self.document["is_cancelled"] = row.get("is_cancelled", False)
            self._end(result, f"{row['node_name']} is unreachable; {row['why']}")
        elif (row is not None and row["state"] != JobState.HELD) or self._may_come_back():
            self._missing_since_seconds = None
        elif self._missing_since_seconds is None:
            self._missing_since_seconds = monotonic_seconds()
        elif monotonic_seconds() - self._missing_since_seconds > _LOST_SECONDS:
            self._end(None, _RESULT_LOST.format(node=self._node_name))

    def _may_come_back(self) -> bool:
        """Without ended jobs, the listing has only members, and the jobs that can be recovered."""
        listing = self._listing(is_all=False)
        is_listed = any(job["id"] == self.document["id"] for job in listing["jobs"])
        silent_nodes = [node["name"] for node in listing["nodes"] if node["trouble"]]
        return is_listed or not self._node_name or self._node_name in silent_nodes

    def _listing(self, *, is_all: bool) -> ClusterJobList:
        return fetch_cluster_jobs(
            self._session.endpoint,
            is_all=is_all,
            timeout_seconds=QUERY_SECONDS,
            job_id=self.document["id"],
        )

    def _end(self, result: str | None, reason: str) -> None:
        self.document = {
            **self.document,
            "phase": Phase.ENDED if result else "forgotten",
            "state": result or "lost",
            "result": result,
            "reason": reason,
            "ended_at": None,
        }
        self.has_ended = True


def _has_final_result(record: Mapping[str, object]) -> bool:
    """A stopped copy may have been superseded, and a search's record has no state."""
    return record.get("state") in (JobState.SUCCEEDED, JobState.FAILED) and "result" in record


def _known_result(row: ClusterJob) -> str | None:
    """Return the result that a backup, or an operator's cancellation, gives a silent node's job."""
    if row.get("is_cancelled"):
        return JobState.STOPPED
    state = row.get("stopped_state")
    return state if state in UNSUCCESSFUL_JOB_STATES else None


def ended_jobs(
    watches: Sequence[JobWatch],
    seconds: float,
    on_status: Callable[[JobWatch], object],
    *,
    elsewhere_seconds: float = WATCH_ELSEWHERE_SECONDS,
    deadline_seconds: float | None = None,
) -> Iterator[JobDocument]:
    """Yield the jobs' final documents, in the given order.

    `on_status` gets the job whose turn it is, whenever its status changes. `deadline_seconds`
    is the monotonic time at which `seconds` are over, if the wait began before this call.

    Raises:
        TimedOut: a job has not ended within `seconds`.
    """
    deadline = monotonic_seconds() + seconds if deadline_seconds is None else deadline_seconds
    later = deque(watches)
    for watch in watches:
        with contextlib.suppress(ValueError):  # the job has ended before its turn
            later.remove(watch)
        reported = ""
        while not watch.has_ended:
            watch.poll()
            if watch.has_ended:
                break
            if watch.status_text != reported:
                on_status(watch)
                reported = watch.status_text
            _poll_in_turns(later)
            if (remaining_seconds := deadline - monotonic_seconds()) <= 0:
                raise TimedOut(
                    f"job {watch.document['id']} has not ended within {seconds:g} s: {reported}"
                )
            pause_seconds = elsewhere_seconds if watch.is_elsewhere else WATCH_SECONDS
            time.sleep(min(pause_seconds, remaining_seconds))
        yield watch.document


def _poll_in_turns(watches: deque[JobWatch]) -> None:
    for _ in range(min(_OTHERS_PER_POLL, len(watches))):
        watch = watches.popleft()
        watch.poll()
        if not watch.has_ended:
            watches.append(watch)
