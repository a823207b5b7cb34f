"""The cluster's timeline of the last week, newest first."""

from typing import Any

from esnode.base.clock import unix_seconds
from esnode.model.documents.events import ClusterEvent
from esnode.model.routes.cluster import TIMELINE
from esnode.views.text.event_filter import MigrationFolder, event_type
from esnode.views.web.notices import describe_events
from esnode.views.web.scene import Scene
from esnode.views.web.trends import Trends

_PAGE_EVENTS = 200
_SECONDS = 7 * 86_400
_LIFETIME_SECONDS = 15.0
"""A query reads the timeline's files on every node."""


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    await scene.read_cluster()
    if not scene.is_small:
        return

    def start() -> str:
        return f"?since={round(unix_seconds()) - _SECONDS}"

    await scene.read("events", TIMELINE.target(), _LIFETIME_SECONDS, more_query=start)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `events.html`."""
    address = scene.address
    timeline = scene.document_of("events", TIMELINE)
    events = timeline["events"] if timeline else []
    events = list(filter(MigrationFolder(events).is_shown, events))
    if address.show != "all":  # one sweep would push everything else off the page
        events = [event for event in events if not _is_routine(event)]
    newer: list[ClusterEvent] = []
    if address.before:
        newer = [event for event in events if 1000 * event["unix_seconds"] >= address.before]
        events = [event for event in events if 1000 * event["unix_seconds"] < address.before]
    shown = events[-_PAGE_EVENTS:]
    gaps = list(filter(None, [scene.answers["events"].error])) if scene.is_small else []
    if timeline:
        for node, reason in timeline.get("unreachable", {}).items():
            gaps.append(f"the events of {node} are missing: {reason}")
        for node in timeline.get("truncated", ()):
            gaps.append(
                f"older events of {node} are left out: `esnode cluster events --node {node}`"
            )
    return {
        "title": "Events",
        "events": describe_events(scene, shown),
        "older": int(1000 * shown[0]["unix_seconds"]) if len(events) > len(shown) else None,
        "newer": int(1000 * newer[_PAGE_EVENTS]["unix_seconds"]) if newer[_PAGE_EVENTS:] else "",
        "gaps": gaps,
    }


def _is_routine(event: ClusterEvent) -> bool:
    """Whether every job has such an event. A queued job is *placed* by a transfer to its node."""
    return event_type(event) == "job" or event.get("step") == "placed"
