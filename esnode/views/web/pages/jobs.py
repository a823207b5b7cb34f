"""The running, waiting and recently ended jobs of the cluster, of one rack or of one user."""

import math
from collections import Counter
from typing import Any

from esnode.model.documents.jobs import ClusterJob
from esnode.model.job_states import UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.views.text.jobs import last_known_state
from esnode.views.text.queue import fold_sweeps
from esnode.views.web.job_text import by_attention
from esnode.views.web.scene import Scene
from esnode.views.web.trends import Trends

_JOBS_MAX = 200
"""In each of the three lists."""
_USERS_MAX = 30
_FAILED_STATES = (JobState.FAILED, JobState.INTERRUPTED)


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    rack = scene.address.rack
    await scene.read_cluster(*filter(None, [rack]))
    await scene.read_work(rack, with_ended=True)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `jobs.html`."""
    address = scene.address
    rack = scene.listed_rack()
    jobs = [job for job in scene.jobs if rack in ("", scene.racks_of_nodes.get(job["node_name"]))]
    users = Counter(job["user"] for job in jobs if job["user"])
    jobs = [job for job in jobs if address.user in ("", job["user"])]
    ended = sorted(filter(_has_ended, jobs), key=lambda job: job["ended_at"] or "", reverse=True)
    if address.show == "failed":
        ended = [job for job in ended if last_known_state(job) in _FAILED_STATES]
    waiting = [job for job in jobs if _is_waiting(job)]
    waiting.sort(key=lambda job: job.get("queue_position") or math.inf)
    running = [job for job in jobs if not (_is_waiting(job) or _has_ended(job))]
    title = f"Jobs of {address.user}" if address.user else "Jobs"
    # One user's page, or that of the failed jobs, is where a folded row leads.
    is_folded = not address.user and address.show != "failed"
    shown, more_counts = fold_sweeps([*running, *waiting, *ended]) if is_folded else (jobs, {})
    shown_ids = {job["id"] for job in shown}

    def rows(listed: list[ClusterJob]) -> list[ClusterJob]:
        return [job for job in listed if job["id"] in shown_ids][:_JOBS_MAX]

    return {
        "more_counts": more_counts,
        "title": f"{title} in rack {rack}" if rack else title,
        "users": sorted(user for user, _ in users.most_common(_USERS_MAX)),
        "running": rows(by_attention(running)),
        "running_count": len(running),
        "waiting": rows(waiting),
        "waiting_count": len(waiting),
        "ended": rows(ended),
        "ended_count": len(ended),
    }


def _has_ended(job: ClusterJob) -> bool:
    return job.get("phase") == Phase.ENDED or job.get("last_state") in UNSUCCESSFUL_JOB_STATES


def _is_waiting(job: ClusterJob) -> bool:
    return last_known_state(job) == JobState.QUEUED
