"""Timeline events, their filter, and the merge of several nodes' timelines.

Each node records the events that it observes, such as a job's start or a peer's failure. Many nodes
observe the same change, so `merge` shows that change once, and lists the *reporters* (the nodes
that recorded it) in `seen_by`.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Annotated, cast

import msgspec

from cluster.base.members import SILENT_STATES
from esnode.federation.events import CLEAN_STOP_SECONDS
from esnode.jobs.model.references import refers_to
from esnode.model.documents.events import ClusterEvent
from esnode.model.uncoded_text import decode_event

EVENTS_MAX = 2000
# Equal events from different nodes within this time are taken to be one change.
SAME_CHANGE_SECONDS = 30.0
# The kinds of event that a node records about another node, and not about itself.
_ABOUT_PEERS = ("member", "equivocation")


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """An event of `ClusterEvents`, as stored and sent to peers."""

    version: int = 1
    id: int
    at: str
    unix_seconds: float
    kind: str
    subject: str
    """What the event is about, such as a node, a job or a rack."""
    subject_id: str | None = None
    node: str | None = None
    before: str | None = None
    """The subject's previous state, if the event is a change of state; `after` is the new one."""
    after: str | None = None
    step: str | None = None
    """What happened to the job; None for other events, and in those stored without it."""
    reason: str = ""
    jobs: tuple[str, ...] = ()
    """IDs and names of the affected jobs."""
    record: str | None = None
    """Identifies the record of an operator event."""
    code: str = ""
    """An `EventCode`; empty in events that were stored without one, until they are merged."""
    rack_change: str | None = None
    """Identifies a change that every node of a rack reports."""

    @property
    def is_first_contact(self) -> bool:
        """Whether the event only says that a peer was seen, as all are after every start."""
        return (self.kind, self.before, self.after) == ("member", None, "alive")


class EventFilter(msgspec.Struct, frozen=True, kw_only=True):
    """A timeline query."""

    since: Annotated[float, msgspec.Meta(ge=-1e12, le=1e12)] = 0.0
    node: Annotated[str, msgspec.Meta(max_length=256)] = ""
    job: Annotated[str, msgspec.Meta(max_length=256)] = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=EVENTS_MAX)] = EVENTS_MAX

    def matches(self, event: Event) -> bool:
        """Whether the event is selected."""
        return (
            event.unix_seconds >= self.since
            and self.node in ("", event.node)
            and (not self.job or refers_to(self.job, event.jobs))
        )


class NodeTimeline(msgspec.Struct, frozen=True, kw_only=True):
    """One node's newest matching events."""

    events: Annotated[list[Event], msgspec.Meta(max_length=EVENTS_MAX)]
    is_truncated: bool = False


def attributed(event: Event, reporter: str) -> Event:
    """Attribute an event to its reporter, which cannot report another node's local events."""
    if event.kind in _ABOUT_PEERS or event.kind == "operator":
        return event
    return msgspec.structs.replace(event, node=reporter)


def merge(timelines: Mapping[str, Sequence[Event]]) -> list[ClusterEvent]:
    """Order events by time. A change that several nodes saw appears once, with `seen_by`."""
    reports = [
        (attributed(_with_code(event), node), node)
        for node in timelines
        for event in timelines[node]
    ]
    merged: list[tuple[Event, list[str]]] = []
    latest: dict[tuple[str | None, ...], tuple[Event, list[str]]] = {}
    stopped_at: dict[str, float] = {}
    reports.sort(key=_time_order)
    for event, reporter in reports:
        if _follows_clean_stop(event, stopped_at):
            continue
        # Reports with the same key describe the same change, if they are close enough in time.
        key = (event.kind, event.node, event.subject, event.record or event.after or event.reason)
        if event.kind == "power" and event.rack_change:
            key = (event.code, None, event.subject, event.rack_change)
        first, seen_by = latest.get(key, (event, [reporter]))
        # Operator commands reach a node that was down arbitrarily late.
        is_same = (
            event.kind == "operator"
            or event.unix_seconds - first.unix_seconds <= SAME_CHANGE_SECONDS
        )
        # A second report from the same node is a new change.
        if is_same and reporter not in seen_by:
            seen_by.append(reporter)
        else:
            latest[key] = (event, [reporter])
            merged.append(latest[key])
    return [_describe(event, nodes) for event, nodes in merged]


def _time_order(report: tuple[Event, str]) -> tuple[float, int]:
    event, _ = report
    return event.unix_seconds, event.id


def _with_code(event: Event) -> Event:
    """Derive the code of an event that an earlier release stored without one."""
    if event.code:
        return event
    code, rack_change = decode_event(msgspec.structs.asdict(event))
    return msgspec.structs.replace(event, code=code.value, rack_change=rack_change)


def _describe(event: Event, seen_by: Sequence[str]) -> ClusterEvent:
    is_rack_wide = event.kind == "power" and len(seen_by) > 1
    node = None if is_rack_wide else event.node
    described = msgspec.structs.asdict(event) | {"node": node, "seen_by": sorted(seen_by)}
    return cast("ClusterEvent", described)


def _follows_clean_stop(event: Event, stopped_at: dict[str, float]) -> bool:
    """Return whether an event mistakes a node's clean stop for a failure. Updates `stopped_at`.

    An agent that stops announces that to its peers. A peer that misses the announcement reports the
    node as suspect and then failed. `stopped_at` has the Unix time of each node's latest clean
    stop.
    """
    if event.kind not in ("member", "self"):
        return False
    if event.after == "stopped":
        stopped_at[event.subject] = event.unix_seconds
    elif event.after == "alive":
        stopped_at.pop(event.subject, None)
    age_seconds = event.unix_seconds - stopped_at.get(event.subject, -math.inf)
    return event.after in SILENT_STATES and age_seconds < CLEAN_STOP_SECONDS
