"""The running, waiting and ended jobs of the cluster, of one rack or of one user."""

from collections import Counter
from typing import Any

from esnode.jobs.model.list_filter import UNSUCCESSFUL
from esnode.model.hidden_names import HIDDEN, NOTICE_KEY
from esnode.views.text.jobs.table import has_ended, is_waiting
from esnode.views.web.job_text import by_attention
from esnode.views.web.scene import Scene
from esnode.views.web.trends import Trends

_RUNNING_MAX = 200
"""Beside the other two lists."""
_USERS_MAX = 30


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    address = scene.address
    await scene.read_cluster(*filter(None, [address.rack]))
    await scene.read_work(
        address.rack,
        with_ended=True,
        # A folded row leads to a search, and a list of one kind of jobs has pages instead.
        is_folded=address.show == "all" and not (address.name or address.cursor),
        user=address.user,
        name=address.name,
        cursor=address.cursor,
        part={"all": "", "failed": "ended"}.get(address.show, address.show),
        state=UNSUCCESSFUL if address.show == "failed" else "",
    )


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `jobs.html`."""
    address = scene.address
    rack = scene.listed_rack()
    jobs = scene.jobs
    users = Counter(job["user"] for job in jobs if job["user"] not in ("", HIDDEN))
    running = by_attention([job for job in jobs if not (is_waiting(job) or has_ended(job))])
    title = f"Jobs of {address.user}" if address.user else "Jobs"
    return {
        "are_names_hidden": NOTICE_KEY in scene.document("jobs"),
        "title": f"{title} in rack {rack}" if rack else title,
        "users": sorted(
            {user for user, _ in users.most_common(_USERS_MAX)} | {address.user} - {""}
        ),
        "running": running if address.show == "running" else running[:_RUNNING_MAX],
        "waiting": list(filter(is_waiting, jobs)),
        "ended": list(filter(has_ended, jobs)),
    }
