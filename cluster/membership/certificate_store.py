"""Bounded storage for node certificate chains.

A *chain* is a node's certificate and that of the *invite* which signed it. A node is *unadmitted*
until a member has signed a record that admits it, which *vouches* for it.

Even an expired invite can sign unlimited certificates for any key. Unadmitted nodes are therefore
limited per invite, so that a misused invite cannot block others.
"""

from collections import Counter
from collections.abc import Callable, Collection
from typing import TypeAlias

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.identity.chains import IssuingRights, NodeIdentity
from cluster.identity.refusals import ValidationFailure
from cluster.membership.records import Chain

UNADMITTED_MAX = 256
"""Unadmitted nodes stored per invite; more than a rack holds."""
_CHAINS_PER_INVITE_MAX = 16
"""Certificates per node and invite. Each rejoin with the same token adds one."""

ValidatedChain: TypeAlias = tuple[Chain, NodeIdentity]
"""A validated chain and its identity."""
ChainValidator = Callable[[Chain], NodeIdentity | ValidationFailure]
"""Validates a chain; raises `Malformed` if it cannot be parsed."""


class CertificateStore:
    """Validated certificate chains by node."""

    def __init__(self, validate_chain: ChainValidator) -> None:
        self._validate = validate_chain
        self.by_node: dict[NodeId, dict[bytes, ValidatedChain]] = {}
        """Keyed by chain hash, because an invite holder can choose any serial number."""
        self.invites: dict[int, IssuingRights] = {}
        """Issuers of the stored chains, by serial number."""
        self._identities: dict[bytes, NodeIdentity] = {}
        self._unadmitted_counts: Counter[int] = Counter()
        """Unadmitted nodes by invite serial."""

    def identity_by(self, chain: Chain) -> NodeIdentity | None:
        """Return the identity of a stored chain."""
        return self._identities.get(chain.hash)

    def add(
        self,
        chain: Chain,
        *,
        known_as: Callable[[NodeId], NodeIdentity | None],
        is_vouched: Callable[[NodeIdentity], bool],
    ) -> NodeIdentity | None:
        """Store a valid chain within the limits and return its identity, otherwise None.

        `known_as` looks up a member's identity; `is_vouched` reports whether a node was admitted.
        """
        try:
            identity = self._validate(chain)
        except Malformed:
            return None
        if isinstance(identity, ValidationFailure):
            return None
        serial = identity.rights.serial
        stored = self.by_node.get(identity.node_id, {})
        is_invite_full = self._unadmitted_counts[serial] >= UNADMITTED_MAX
        if not stored and is_invite_full and not is_vouched(identity):
            return None
        if (
            sum(other.rights.serial == serial for _, other in stored.values())
            >= _CHAINS_PER_INVITE_MAX
        ):
            return None
        known = known_as(identity.node_id)
        if known is not None and (known.name, known.rack) != (identity.name, identity.rack):
            return None  # changing name or rack requires a new key
        chain_hash = chain.hash
        self.by_node.setdefault(identity.node_id, {})[chain_hash] = (chain, identity)
        self._identities[chain_hash] = identity
        self.invites.setdefault(serial, identity.rights)
        return identity

    def recount_unadmitted(self, members: Collection[NodeId]) -> None:
        """Recount unadmitted nodes. Called after each batch."""
        self._unadmitted_counts = Counter(
            serial
            for node_id, chains in self.by_node.items()
            if node_id not in members
            for serial in {identity.rights.serial: None for _, identity in chains.values()}
        )
