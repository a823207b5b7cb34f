"""The documents about joining and leaving a cluster, its operator log, and its scrape targets."""

from typing import NotRequired, TypedDict

from esnode.model.documents.cluster import ClusterWarning, MemberIdentity, MemberStatus, RackStatus


class NamedId(TypedDict):
    """A cluster or a node."""

    id: str
    name: str


class JoinResult(TypedDict):
    """`esnode.cluster_join/1`."""

    schema: str
    cluster: NamedId
    node: MemberIdentity
    admitted: bool
    is_retrying: NotRequired[bool]
    detail: str
    awaits_approval: NotRequired[bool]
    """Only in the command's output."""


class LeaveResult(TypedDict):
    """`esnode.cluster_leave/1`."""

    schema: str
    informed: int
    """How many peers acknowledged the leave."""


class RenewalResult(TypedDict):
    """`esnode.cluster_renew/1`."""

    schema: str
    ends_at: str
    node: NamedId
    admitted: bool
    detail: NotRequired[str]
    awaits_approval: NotRequired[bool]
    """Only in the command's output."""


class InstalledIssuer(TypedDict):
    """`esnode.cluster_issuer/1`."""

    schema: str
    racks: list[str]
    ends_at: str
    warnings: NotRequired[list[str]]


class AcceptedRecord(TypedDict):
    """`esnode.operator_record/1`."""

    schema: str
    accepted: bool
    line: str


class LoggedRecord(TypedDict):
    """A signed operator command. `?after=` omits its description and time."""

    payload: str
    """In base64, as is the signature."""
    signature: str
    line: NotRequired[str]
    written_at: NotRequired[str]


class OperatorLogDocument(TypedDict):
    """`esnode.operator_log/1`."""

    schema: str
    records: list[LoggedRecord]
    skipped: NotRequired[int]
    """How many records precede these, because the client has them already."""
    limit_records: NotRequired[list[LoggedRecord]]
    forks: list[str]
    waiting: int
    """How many records lack their predecessor."""


class RackDetail(TypedDict):
    """One rack with its nodes (`esnode.rack_status/1`)."""

    schema: str
    generated_at: str
    rack: RackStatus
    nodes: list[MemberStatus]
    warnings: list[ClusterWarning]


class ScrapeTarget(TypedDict):
    """One member, in the format of Prometheus's HTTP service discovery."""

    targets: list[str]
    labels: dict[str, str]
