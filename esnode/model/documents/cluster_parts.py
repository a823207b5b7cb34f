"""The smaller parts of the cluster status. Null is unknown."""

from typing import TypedDict


class MemberCertificate(TypedDict):
    """A node's certificate."""

    serial: str
    invite: str
    """The serial of the invitation with which the node joined."""
    ends_at: str
    roles: list[str]
    validity: str


class WaitingNode(TypedDict):
    """A node that awaits an operator's approval."""

    id: str
    name: str
    rack: str
    invite: str


class MembershipView(TypedDict):
    """The queried node's list of members. The last two counts need `?view=all`."""

    digest: str
    members: int
    agreeing: int | None
    asked: int | None


class ViewDisagreement(TypedDict):
    """A member whose state differs between two nodes."""

    subject: str
    state: str
    here: str


class PeerMembershipView(TypedDict):
    """Another node's list of members, compared with that of the queried node."""

    id: str
    name: str
    asked: bool
    answered: bool
    agrees: bool
    age_seconds: float | None
    digest: str | None
    sees: dict[str, int]
    disagreements: list[ViewDisagreement]
