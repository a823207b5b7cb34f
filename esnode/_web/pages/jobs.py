"""The running and waiting jobs of the cluster, or of one rack."""

from typing import Any

from esnode._web.job_text import by_attention
from esnode._web.scene import Scene
from esnode._web.trends import Trends

_JOBS_MAX = 300


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    rack = scene.address.rack
    await scene.read_cluster(*filter(None, [rack]))
    await scene.read_work(rack)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `jobs.html`."""
    rack = scene.address.rack
    jobs = [job for job in scene.jobs if rack in ("", scene.racks_of_nodes.get(job["node_name"]))]
    return {
        "title": f"Jobs in rack {rack}" if rack else "Jobs",
        "jobs": by_attention(jobs)[:_JOBS_MAX],
        "job_count": len(jobs),
    }
