"""Every GPU of the cluster or of one rack: whether it is free, and who uses it."""

from typing import Any

from esnode.model.job_states import GpuAvailability
from esnode.views.text.free_gpus import availability_counts, unavailability_reasons
from esnode.views.web.scene import Scene
from esnode.views.web.trends import Trends


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    rack = scene.address.rack
    await scene.read_cluster(*filter(None, [rack]))
    await scene.read_work(rack)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `gpus.html`."""
    rack = scene.listed_rack()
    gpus = [gpu for gpu in scene.gpus if rack in ("", scene.racks_of_nodes.get(gpu["node_name"]))]
    summary, reasons = availability_counts(gpus), list(unavailability_reasons(gpus))
    if scene.address.show == "free":
        gpus = [
            gpu
            for gpu in gpus
            if gpu.get("availability") == GpuAvailability.FREE or gpu.get("shared_left_bytes")
        ]
    return {
        "title": f"GPUs in rack {rack}" if rack else "GPUs",
        "summary": summary,
        "reasons": reasons,
        "gpus": gpus,
    }
