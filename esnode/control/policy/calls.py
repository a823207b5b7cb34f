"""The peer RPCs of policies. Every agent serves them, so this module does not load the engine."""

from cluster.base.structs import dataclass
from esnode.federation.calls import Call
from esnode.federation.codecs import NOTHING, Codec, as_json
from esnode.model.documents.policies import PolicyPlan


@dataclass(frozen=True, slots=True, kw_only=True)
class ProfileSummary:
    """A profile in force on a node."""

    source: str
    revision: int
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSummary:
    """A node's response. Unknown fields are ignored."""

    format_version: int = 1
    mode: str
    profiles: dict[str, ProfileSummary]
    firing: dict[str, int] | None = None
    """GPU counts by PROFILE/POLICY; None if unknown."""


POLICY_STATUS = Call("policy", NOTHING, as_json(NodeSummary))
POLICY_PLAN = Call("policy-plan/1", Codec(str.encode, bytes.decode), as_json(PolicyPlan))
"""The request is the text of a profile, which must arrive whole or not at all."""
