"""A node's part in `esnode power reset`, which gives a domain new ledgers. No I/O.

A node's *ledger* records its *shares*, the part of a power budget that it may use. A *quarantined*
ledger cannot be trusted, so its node uses only its *floor*, the power that is always reserved for
it. A reset replaces every member's ledger by way of two signed operator records:

1. The first record quarantines every ledger of the domain, so no old share is used again.
2. A node reveals a token once its quarantine is durable and its cap has settled at the floor.
3. The second record lists the token of every remaining member, and divides all shares equally.
4. A token exists only in memory and opens one ledger. A ledger that is lost or restored later
   therefore cannot take the same shares again.
"""

import random
from collections.abc import Mapping
from typing import TYPE_CHECKING

from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.state import LedgerState
from cluster.power.units import SHARES_TOTAL, Epoch, PowerDomainId

if TYPE_CHECKING:
    from cluster.power.effects import PowerView

_INCARNATIONS_PER_EPOCH = 2**16
"""A new ledger starts above every incarnation that peers remember of a lost one."""


class ResetTokens:
    """Issues this node's tokens, and recognizes them in the operator log."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._issued: dict[PowerDomainId, str] = {}

    def issue(
        self, configs: Mapping[PowerDomainId, DomainConfig], view: PowerView | None
    ) -> dict[PowerDomainId, str]:
        """Return a token for each domain whose reset this node is ready for."""
        tokens = {}
        for ledger in view.ledgers if view else ():
            config = configs.get(ledger.domain_id)
            reset = config and config.last_reset
            if not reset or reset.reset_tokens:
                continue  # no reset awaits tokens
            if not ledger.quarantine or ledger.bound_watts != 0:
                continue  # rule 2: the node may still use its old shares
            prefix = f"{reset.epoch.number}-"
            if not self._issued.get(ledger.domain_id, "").startswith(prefix):
                self._issued[ledger.domain_id] = f"{prefix}{self._rng.getrandbits(64):016x}"
            tokens[ledger.domain_id] = self._issued[ledger.domain_id]
        return tokens

    def is_due(self, config: DomainConfig) -> bool:
        """Whether the domain's latest reset lists this node's token."""
        reset = config.last_reset
        if reset is None or not reset.reset_tokens:
            return False
        return self._issued.get(config.domain_id) in reset.reset_tokens

    def redeem(self, config: DomainConfig, old: LedgerState | None) -> LedgerState | None:
        """Use up the token of a due reset, and return the ledger that replaces `old`."""
        reset = config.last_reset
        assert reset is not None
        del self._issued[config.domain_id]
        if old is None or old.node_id not in reset.signers:
            return None
        epoch = Epoch(reset.epoch.number + 1, reset.rank)
        equal_shares, remainder = divmod(SHARES_TOTAL, len(reset.signers))
        return LedgerState(
            node_id=old.node_id,
            domain_id=old.domain_id,
            incarnation=max(old.incarnation, epoch.number * _INCARNATIONS_PER_EPOCH),
            epoch=epoch,
            members=reset.signers,
            own_shares=equal_shares + (remainder if old.node_id == reset.signers[0] else 0),
            version=config.version,
            genesis_digest=config.genesis.digest,
        )
