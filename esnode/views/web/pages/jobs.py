"""The running, waiting and recently ended jobs of the cluster, of one rack or of one user."""

import math
from collections import Counter
from typing import Any

from esnode.model.documents.jobs import ClusterJob
from esnode.model.hidden_names import HIDDEN, NOTICE_KEY
from esnode.views.text.jobs.queue import fold_sweeps
from esnode.views.text.jobs.table import has_ended, is_waiting
from esnode.views.web.job_text import by_attention, has_failed
from esnode.views.web.scene import Scene
from esnode.views.web.trends import Trends

_JOBS_MAX = 200
"""In each of the three lists."""
_USERS_MAX = 30


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    rack = scene.address.rack
    await scene.read_cluster(*filter(None, [rack]))
    await scene.read_work(rack, with_ended=True, user=scene.address.user)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `jobs.html`."""
    address = scene.address
    rack = scene.listed_rack()
    jobs = [job for job in scene.jobs if rack in ("", scene.racks_of_nodes.get(job["node_name"]))]
    users = Counter(job["user"] for job in jobs if job["user"] not in ("", HIDDEN))
    jobs = [job for job in jobs if address.user in ("", job["user"])]
    ended = sorted(filter(has_ended, jobs), key=lambda job: job["ended_at"] or "", reverse=True)
    if address.show == "failed":
        ended = list(filter(has_failed, ended))
    waiting = [job for job in jobs if is_waiting(job)]
    waiting.sort(key=lambda job: job.get("queue_position") or math.inf)
    running = [job for job in jobs if not (is_waiting(job) or has_ended(job))]
    title = f"Jobs of {address.user}" if address.user else "Jobs"
    # One user's page, or that of the failed jobs, is where a folded row leads.
    is_folded = not address.user and address.show != "failed"
    shown, more_counts = fold_sweeps([*running, *waiting, *ended]) if is_folded else (jobs, {})
    shown_by_key = {(job["id"], job["node_name"]): job for job in shown}

    def rows(listed: list[ClusterJob]) -> list[ClusterJob]:
        keys = ((job["id"], job["node_name"]) for job in listed)
        return [shown_by_key[key] for key in keys if key in shown_by_key][:_JOBS_MAX]

    more_waiting, more_ended = scene.unlisted_counts()
    more_ended *= address.show != "failed"  # the nodes do not count their failed jobs apart
    return {
        "is_cut": bool(more_waiting or more_ended),
        "more_counts": more_counts,
        "is_user_hidden": bool(address.user) and NOTICE_KEY in scene.document("jobs"),
        "title": f"{title} in rack {rack}" if rack else title,
        "users": sorted(user for user, _ in users.most_common(_USERS_MAX)),
        "running": rows(by_attention(running)),
        "running_count": len(running),
        "waiting": rows(waiting),
        "waiting_count": len(waiting) + more_waiting,
        "ended": rows(ended),
        "ended_count": len(ended) + more_ended,
    }
