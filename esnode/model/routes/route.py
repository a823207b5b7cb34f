"""The declaration of one HTTP route."""

import re
from collections.abc import Mapping
from enum import Enum, StrEnum
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

Query = Mapping[str, str | float | bool | None]
"""The parameters of a request. True is sent as `1`; None and False are omitted."""
Relayed = dict[str, Any]
"""The document of another route, which this route passes on from another node."""
NO_QUERY = ""
"""The `peer_query` of a route that members may read only without a query."""


class Role(Enum):
    """What a caller needs. The value is the role's name in the manual."""

    READER = "reader"
    JOB_USER = "job user"
    JOB_OWNER = "job's owner"
    """A job user, for their own job; or root. The route checks that, once it has found the job."""
    ONLY_JOB_OWNER = "job's owner only"
    """As `JOB_OWNER`, but neither root nor an operator key may act for the owner."""
    OPERATOR_KEY = "operator key"
    """A job user whose request an operator key has signed. The route verifies the signature."""
    NODE_OPERATOR = "node operator"
    ROOT = "root"
    """Root, or the agent's own user."""


class Interface(StrEnum):
    """How a request reaches the agent."""

    SOCKET = "socket"
    TCP = "tcp"
    PEER = "peer"


class Route[Document](NamedTuple):
    """One route, which returns a `Document`. Give every column after `role` by keyword."""

    name: str
    """The method and the path. `{name}` matches one segment."""
    schema: str
    """The value of the document's key `schema`; empty if it has none."""
    document: type[Document]
    """`str` for a response that is not JSON."""
    role: Role
    on_socket: bool = True
    on_tcp: bool = False
    """Over TCP, the token takes the place of any role above reader."""
    peer_query: str | None = None
    """If any member may read the route for its own users: a pattern for the query, with its `?`."""
    forwarded_role: Role | None = None
    """The role that a request needs if a member forwards it; None if it cannot be forwarded."""
    change: str | None = None
    """What the caller did, for the audit log; None if the route changes nothing on this node."""
    adds_event: bool = False
    """Whether `change` goes into the timeline too. Other changes have events of their own."""
    reason: str = "this command affects every user of the node"
    """Why the route needs root or a node operator, for the error."""
    unprivileged_agent_role: Role | None = None
    """Replaces `role` if the agent does not run as root."""

    @property
    def needs_token(self) -> bool:
        """Whether a request over TCP needs the token."""
        return self.role is not Role.READER

    @property
    def method(self) -> str:
        """`GET` or `POST`."""
        return self.name.partition(" ")[0]

    @property
    def path(self) -> str:
        """The path, with its parameters in braces."""
        return self.name.partition(" ")[2]

    def target(self, *segments: str, query: Query | None = None) -> str:
        """Return the path and query of a request. `segments` replace the path's parameters."""
        path = re.sub(r"{\w+}", "{}", self.path)
        path = path.format(*(quote(segment, safe=":", errors="replace") for segment in segments))
        values = {
            name: 1 if value is True else value
            for name, value in (query or {}).items()
            if value is not None and value is not False
        }
        encoded = urlencode(values, safe="/", errors="replace", quote_via=quote)
        return f"{path}?{encoded}" if encoded else path

    def answered_with[Other](self, schema: str, document: type[Other]) -> Route[Other]:
        """Return this route for a request that selects another document, such as a dry run."""
        return Route(self.name, schema, document, *self[3:])


def public_read[Document](
    path: str,
    schema: str,
    document: type[Document],
    *,
    peer_query: str | None = None,
    is_forwarded: bool = False,
) -> Route[Document]:
    """Return the route of a document that anyone may read, on the socket and over TCP."""
    return Route(
        f"GET {path}",
        schema,
        document,
        Role.READER,
        on_tcp=True,
        peer_query=peer_query,
        forwarded_role=Role.READER if is_forwarded else None,
    )
