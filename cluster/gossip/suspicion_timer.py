"""Suspicion timeouts (Lifeguard, section IV-B).

A member that misses a probe becomes *suspect*, and is declared failed when a timeout ends. An
*accuser* is a node that reports a failed probe of it, and each accuser after the first is a
*confirmation*. Lifeguard is a paper that refines the SWIM membership protocol. The rules are:

1. Each distinct accuser shortens the timeout, from `suspicion_max_seconds` down to
  `suspicion_min_seconds`.
2. Declaring a failure also requires a failed local probe or `quorum_count` accusers.
3. Port unreachable errors seen by two members cut the timeout to `refused_seconds`.
4. Otherwise a member never fails within the minimum timeout of its last response.
"""

import math
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.messages import Evidence, Version
from cluster.gossip.settings import GossipSettings

_REFUSALS = 2
"""Members that must see a port unreachable error before the short timeout applies."""


@dataclass(slots=True, kw_only=True)
class Suspicion:
    """The evidence against one version of a member."""

    version: Version
    began_seconds: float
    accusers: dict[NodeId, Evidence] = field(default_factory=dict)
    declared_failed: dict[NodeId, None] = field(default_factory=dict)
    """Accusers that have declared the member failed."""
    refused_seconds: float | None = None
    """Time of the first port unreachable report."""

    def accuse(self, accuser: NodeId, evidence: Evidence, now: float) -> bool:
        """Record an accusation; return whether it adds evidence."""
        before = self.accusers.get(accuser)
        if before is not None and before >= evidence:
            return False
        self.accusers[accuser] = evidence
        if evidence is Evidence.REFUSED and self.refused_seconds is None:
            self.refused_seconds = now
        return True

    @property
    def refusals_count(self) -> int:
        """How many observers saw a refused port."""
        return sum(evidence is Evidence.REFUSED for evidence in self.accusers.values())

    def is_refused(self, *, others_count: int) -> bool:
        """Whether enough of the other members saw a port unreachable error."""
        return self.refusals_count >= min(_REFUSALS, others_count)


def suspicion_seconds(confirmations: int, settings: GossipSettings, *, possible: int) -> float:
    """Return the suspicion timeout, given the actual and possible confirmations."""
    needed = min(settings.confirmations_count, possible)
    if confirmations >= needed:
        return settings.suspicion_min_seconds
    span = settings.suspicion_max_seconds - settings.suspicion_min_seconds
    reduction = span * math.log(confirmations + 1) / math.log(needed + 1)
    return settings.suspicion_max_seconds - reduction


def ends_seconds(
    suspicion: Suspicion,
    settings: GossipSettings,
    *,
    own_id: NodeId,
    others_count: int,
    last_contact_seconds: float | None,
) -> float | None:
    """Return when to declare the member failed, or None while evidence is insufficient.

    `others_count` excludes the suspect and includes the local node.
    """
    if suspicion.is_refused(others_count=others_count):
        refused_at = suspicion.refused_seconds
        if refused_at is None:
            refused_at = suspicion.began_seconds
        return refused_at + settings.refused_seconds
    quorum = min(settings.quorum_count, others_count)
    if own_id not in suspicion.accusers and len(suspicion.accusers) < quorum:
        return None
    confirmations = len(suspicion.accusers) - 1
    timeout = suspicion_seconds(confirmations, settings, possible=others_count - 1)
    ends = suspicion.began_seconds + timeout
    if last_contact_seconds is not None:
        ends = max(ends, last_contact_seconds + settings.suspicion_min_seconds)
    return ends
