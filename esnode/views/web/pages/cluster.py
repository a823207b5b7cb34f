"""The overview: whether the racks are protected and the GPUs well used.

The web view first calls `read`, which fetches the page's JSON documents into a `Scene`, and then
`describe`, which computes the values of the template.
"""

from collections.abc import Iterator
from typing import Any

from esnode.model.documents.cluster import DomainSummary, RackStatus
from esnode.model.domain_draw import highest_ratio, used_ratio
from esnode.power.wiring.ids import is_circuit_domain
from esnode.views.text.power.verdict import LEVELS, protection_level
from esnode.views.web.gpu_map import gpu_map
from esnode.views.web.headline import Headline, rack_headline, work_of
from esnode.views.web.job_text import by_attention
from esnode.views.web.notices import alerts_of, events_of
from esnode.views.web.scene import Scene, together
from esnode.views.web.trends import Trends

_RACKS_MAX = 12
_DOMAINS_MAX = 8
_JOBS_MAX = 10
_STANDALONE = Headline(
    "info",
    "This node is in no cluster",
    "No rack budget applies. To set one, start with `esnode cluster init NAME`.",
)


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    await scene.read_cluster()
    await together(scene.read_work, scene.read_events)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `cluster.html`."""
    cluster = scene.cluster
    # Racks and domains that need attention come first, because long lists are cut.
    racks = sorted(cluster["racks"], key=_attention) if cluster else []
    verdicts = {rack["id"]: rack["verdict"] for rack in racks}
    domains = [
        domain
        for domain in (cluster.get("domains", ()) if cluster else ())
        # Circuits are listed here only if they have a problem, or hold nodes back.
        if domain.get("problem") or _is_binding(domain) or not is_circuit_domain(domain["id"])
    ]
    domains.sort(key=lambda domain: (not domain.get("problem"), -highest_ratio(domain)))
    jobs = by_attention(scene.jobs)
    return {
        "title": "Overview",
        "headline": rack_headline(verdicts, scene.domains_above)
        if cluster
        else _without_cluster(scene),
        "totals": cluster["cluster"] if cluster else None,
        "only_verdict": racks[0]["verdict"] if len(racks) == 1 else None,
        "work": work_of(verdicts, scene.binding_domain) if cluster else None,
        "racks": racks[:_RACKS_MAX],
        "rack_count": len(racks),
        "closest_circuits": dict(_closest_circuits(scene, racks[:_RACKS_MAX])),
        "domains": domains[:_DOMAINS_MAX],
        "domain_count": len(domains),
        "alerts": alerts_of(scene),
        "map": gpu_map(scene),
        "jobs": jobs[:_JOBS_MAX],
        "events": events_of(scene),
    }


def _is_binding(domain: DomainSummary) -> bool:
    return domain["is_binding"] and not domain.get("is_shadow")


def _closest_circuits(scene: Scene, racks: list[RackStatus]) -> Iterator[tuple[str, DomainSummary]]:
    """Yield each rack's fullest circuit, if that is closer to its bound than the rack itself."""
    for rack in racks:
        for circuit in scene.circuits_of(rack["id"])[:1]:
            # Only what the rack is known to draw may keep its circuit off the page.
            if highest_ratio(circuit) > (used_ratio(rack["verdict"]) or 0.0):
                yield rack["id"], circuit


def _without_cluster(scene: Scene) -> Headline:
    if scene.is_standalone:
        return _STANDALONE
    return Headline("warning", "The state of the racks is unknown", "")


def _attention(rack: RackStatus) -> tuple[int, bool]:
    """Sort key that puts the worst protected racks first."""
    return LEVELS.index(protection_level(rack["verdict"])), rack["state"] == "ok"
