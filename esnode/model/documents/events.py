"""`GET /v1/cluster/events` and `GET /v1/cluster/timeline`."""

from typing import NotRequired, TypedDict


class ClusterEvent(TypedDict):
    """Something that happened to a node, a rack or a job."""

    id: int
    at: str
    unix_seconds: float
    kind: str
    code: str
    """Identifies the event for programs: an `EventCode`, unless a newer agent sent it."""
    subject: str
    subject_id: str | None
    node: str | None
    before: str | None
    after: str | None
    step: str | None
    reason: str
    step_reason: NotRequired[str]
    """Of an event with a `step`: the `reason` without that step."""
    jobs: list[str]
    rack_change: str | None
    """Identifies a change that every node of a rack reports."""
    record: NotRequired[str | None]
    seen_by: NotRequired[list[str]]
    version: NotRequired[int]
    """The format of the stored event. Only the timeline has it."""


class ClusterEventList(TypedDict):
    """Events, oldest first. Only the timeline says which nodes it covers."""

    schema: str
    events: list[ClusterEvent]
    nodes: NotRequired[list[str]]
    unreachable: NotRequired[dict[str, str]]
    truncated: NotRequired[list[str]]
