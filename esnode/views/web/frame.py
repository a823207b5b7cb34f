"""What every page shows around its content: the serving node, and warnings about stale data."""

from collections.abc import Iterator
from typing import Any

from esnode import __version__
from esnode.base.clock import unix_seconds
from esnode.base.text import duration
from esnode.model.hidden_names import NOTICE_KEY
from esnode.views.text.power.freeze import freeze_line
from esnode.views.web.scene import Scene

_LATE_SECONDS = 10.0


def describe_frame(scene: Scene, refresh_seconds: float) -> dict[str, Any]:
    """Return the values of `base.html`."""
    cluster = scene.cluster
    return {
        "scene": scene,
        "address": scene.address,
        "site": cluster["cluster"]["name"] if cluster else scene.own_name,
        "version": __version__,
        "time": f"{scene.clock.text(unix_seconds(), with_seconds=True)} {scene.clock.name}",
        "refresh_seconds": round(refresh_seconds),
        "banners": list(_banners(scene, refresh_seconds)),
    }


def _banners(scene: Scene, refresh_seconds: float) -> Iterator[tuple[str, str, str]]:
    """Yield the severity, the heading and the text of each notice."""
    name = scene.own_name
    cluster = scene.cluster
    answer = scene.answers["cluster"]
    if cluster and cluster["cluster"]["state"] == "isolated":
        yield (
            "critical",
            f"{name} is isolated.",
            "It reaches fewer than half of the cluster, so what it shows of other nodes may be "
            "out of date. Open this page on another node, and check the network.",
        )
    if not cluster and not scene.is_standalone:
        yield "warning", "Only this node is shown.", f"The cluster is unavailable: {answer.error}"
    if (tick_ms := scene.document("status").get("last_scrape_unix_ms")) is not None:
        age_seconds = unix_seconds() - tick_ms / 1000
        if age_seconds > refresh_seconds + _LATE_SECONDS:
            yield "warning", f"The readings of {name} are {duration(age_seconds)} old.", ""
    if notice := scene.document("status").get(NOTICE_KEY):
        yield "info", "", notice
    if cluster:
        for freeze in cluster["cluster"].get("freezes") or ():
            yield "info", "", freeze_line(freeze)
