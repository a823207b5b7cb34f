"""The certificates that one node was shown: about whom they are, and which of them are kept.

Its own file because whoever holds an invite, even one that has ended, can sign as many as it likes
and for anybody's key: here stands what that may cost. Of each invite's strangers, whom nobody has
let in, so many are kept, and an invite that is misused keeps nobody out who comes by another. It
must not know who is in: see `roster`.
"""

from collections import Counter
from collections.abc import Callable, Collection
from typing import TypeAlias

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.identity.chains import IssuingRights, NodeIdentity
from cluster.identity.refusals import Refused
from cluster.membership.records import Chain

STRANGERS_MAX = 256
"""Of one invite, while they wait for an operator's word or for a paper; a rack holds fewer."""
_SAME_MAX = 16
"""Certificates of one node by one invite: each return by the same token makes one."""

Shown: TypeAlias = tuple[Chain, NodeIdentity]
"""Certificates, and whom they prove."""
JudgeChain = Callable[[Chain], NodeIdentity | Refused]
"""What a chain proves; raises `Malformed` for bytes that are no certificates."""


class ShownChains:
    """Chains that hold, by node."""

    def __init__(self, judge: JudgeChain) -> None:
        self._judge = judge
        self.by_node: dict[NodeId, dict[bytes, Shown]] = {}
        """By hash: a stranger can give its certificates any serial number."""
        self.invites: dict[int, IssuingRights] = {}
        """By serial number, those by which somebody came."""
        self._identities: dict[bytes, NodeIdentity] = {}
        self._strangers: Counter[int] = Counter()
        """By invite."""

    def identity_by(self, chain: Chain) -> NodeIdentity | None:
        """Whom a chain proves that is kept."""
        return self._identities.get(chain.hash)

    def take(
        self,
        chain: Chain,
        *,
        known_as: Callable[[NodeId], NodeIdentity | None],
        is_vouched: Callable[[NodeIdentity], bool],
    ) -> NodeIdentity | None:
        """Keep a chain that holds, if there is room for it; whom it proves.

        `known_as` tells who a member is by now, `is_vouched` whether a member has let somebody in.
        """
        try:
            identity = self._judge(chain)
        except Malformed:
            return None
        if isinstance(identity, Refused):
            return None
        serial, held = identity.rights.serial, self.by_node.get(identity.node_id)
        if held is None and self._strangers[serial] >= STRANGERS_MAX and not is_vouched(identity):
            return None
        if sum(one.rights.serial == serial for _, one in (held or {}).values()) >= _SAME_MAX:
            return None
        known = known_as(identity.node_id)
        if known is not None and (known.name, known.rack) != (identity.name, identity.rack):
            return None  # made for somebody else's key: a node moves under a new one
        named = chain.hash
        self.by_node.setdefault(identity.node_id, {})[named] = chain, identity
        self._identities[named] = identity
        self.invites.setdefault(serial, identity.rights)
        return identity

    def count_strangers(self, members: Collection[NodeId]) -> None:
        """Note who is none of the members; those who come together are counted afterwards."""
        self._strangers = Counter(
            serial
            for node_id, chains in self.by_node.items()
            if node_id not in members
            for serial in {identity.rights.serial: None for _, identity in chains.values()}
        )
