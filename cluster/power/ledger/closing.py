"""Closes an epoch to redistribute the shares of decommissioned nodes.

The nodes of a power budget each hold *shares* of it, recorded in a *ledger* on their own disks. No
node can take another's shares, so those of a dead node would stay unused for ever.

Terms:

- An *epoch* is a period in which the ledger loses no member. Apart from a reset of all ledgers,
  closing it is the only way to reclaim the shares of a node that will never return.
- A *retirement* is the operator's record that names the nodes that are powered off, or whose rack
  leaves the domain. If another node dies before the epoch has closed, the operator signs a
  retirement of a higher *rank*.
- A retirement's *signers* are its *survivors*, the members that stay, and the nodes that it adds.
- A *closing statement* is a signer's final balance and open transfers.
- A node *switches* when it persists its opening balance in the next epoch.

Invariant: unless a node signs a false statement, an epoch has one outcome, and that outcome creates
no shares. It is a pure function of the retirement and the closing statements of all its signers; if
one is missing, there is none.

1. A signer finishes pending writes, starts and accepts no transfers, and persists its freeze before
   sending its statement.
2. A survivor owns its stated balance plus transfers that another signer has not credited. Transfers
   to a retired node are never refunded: they may have been credited and passed on.
3. The remainder goes to the new nodes, or to the first survivor. A negative remainder raises an
   alert and no new epoch starts.
4. The signed rank is persisted. No lower rank, and no other record of that rank, is signed
   afterwards, even if the record is lost in a restart or revoked.
5. A node that completes one rank never signs another, and signs a notice of its switch. A lower
   rank is completed only on such a notice, and only if its author is a required signer of every
   higher record that this node may have signed, so none of those can complete.
"""

import random
from collections.abc import Mapping

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.signatures import Signer, Verifier
from cluster.base.structs import dataclass
from cluster.power.ledger.account import Account
from cluster.power.ledger.closing_statements import ClosingStatementStore, PublicKeyOf
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.messages import (
    ClosingMessage,
    ClosingStatement,
    SignedClosingStatement,
    SignedSwitch,
    SwitchMessage,
    decode_signed_statement,
)
from cluster.power.ledger.state import Froze, Frozen, Switched
from cluster.power.units import SHARES_TOTAL, Epoch

RELAY_COUNT = 4
"""How many randomly chosen signers get a copy of each new statement or switch notice."""
RESEND_SECONDS = 1.0
"""The interval between retransmissions of closing statements."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochOutcome:
    """Opening balances of the next epoch."""

    epoch: Epoch
    own_shares: Mapping[NodeId, int]

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The members, in the order of the retirement record."""
        return tuple(self.own_shares)


def settle_epoch(
    record: RetireCommand, statements: Mapping[NodeId, ClosingStatement]
) -> EpochOutcome:
    """Compute the next epoch's balances from all closing statements.

    Raises:
        Malformed: the statements exceed the total shares; nothing may be distributed.
    """
    member_index = {node_id: index for index, node_id in enumerate(record.members)}
    balances: dict[NodeId, int] = {}
    for node_id in record.survivors:
        statement = statements[node_id]
        balances[node_id] = statement.own_shares
        for recipient_index, sequence, shares in statement.outbox:
            recipient = record.members[recipient_index]
            if recipient in record.retired:
                continue  # it may have passed the shares on, so a refund could count them twice
            is_credited = statements[recipient].last_in[member_index[node_id]] >= sequence
            if not is_credited:
                balances[node_id] += shares

    remainder = SHARES_TOTAL - sum(balances.values())
    if remainder < 0:
        raise Malformed(f"the closing statements exceed the total by {-remainder} shares")
    newcomers = [node_id for node_id, _ in record.added if node_id not in record.retired]
    if newcomers:
        equal_part, undivided = divmod(remainder, len(newcomers))
        balances.update(dict.fromkeys(newcomers, equal_part))
        balances[newcomers[0]] += undivided
    else:
        balances[record.survivors[0]] += remainder
    return EpochOutcome(epoch=Epoch(record.epoch.number + 1, record.rank), own_shares=balances)


class EpochCloser:
    """Runs the epoch closing protocol for the local node.

    Once the configuration has a retirement for the current epoch, each call of `advance` takes the
    next step that is possible: freeze the account, send the closing statement, and switch when all
    statements have arrived. `ClosingStatementStore` signs, verifies and stores the statements.
    After the switch, peers that still report the old epoch are sent the statements again.
    """

    def __init__(
        self,
        account: Account,
        *,
        signer: Signer,
        verifier: Verifier,
        public_key_of: PublicKeyOf,
        rng: random.Random,
    ) -> None:
        self._account = account
        self._rng = rng
        self._statements = ClosingStatementStore(
            account, signer=signer, verifier=verifier, public_key_of=public_key_of
        )
        self._retirements: tuple[RetireCommand, ...] = ()
        """The retirements of the current epoch, the highest rank last."""
        self._is_persisted = False
        """Whether the records are durable, a precondition for signing."""
        self._resend_seconds: float | None = None
        self._peer_resend_seconds: dict[NodeId, float] = {}
        """When each peer in an older epoch may next be sent that epoch's statements."""
        self._signed_digests: dict[bytes, None] = {}
        """Digests of the records signed since startup."""
        self._previous_statement: SignedClosingStatement | None = None
        """The local closing statement of the previous epoch."""
        if account.state.last_statement is not None:
            self._previous_statement = decode_signed_statement(account.state.last_statement)
            self._statements.remember(self._previous_statement)

    @property
    def is_closing(self) -> bool:
        """Whether the epoch is closing, which blocks new transfers."""
        return bool(self._retirements)

    @property
    def absent(self) -> tuple[NodeId, ...]:
        """Signers whose closing statement is missing."""
        if not self._retirements:
            return ()
        record = self._retirements[-1]
        return tuple(
            node_id
            for node_id in record.signers
            if self._statements.statement_of(record, node_id) is None
        )

    @property
    def deadline(self) -> float | None:
        """When to resend the closing statement."""
        return self._resend_seconds

    def apply_config(self, config: DomainConfig, *, is_kept: bool) -> None:
        """Load the current epoch's retirements. Nothing is signed unless `is_kept`."""
        state = self._account.state
        self._statements.retirements = config.retired
        self._retirements = () if state.epoch is None else config.closings_of(state.epoch)
        self._is_persisted = is_kept
        if self._retirements:
            self._account.reserved.clear()  # cancel transfers not yet debited

    def handle_peer_epoch(self, node_id: NodeId, epoch: Epoch, now: float) -> None:
        """Resend closing statements to a peer that reports an older epoch."""
        state = self._account.state
        if state.epoch is None or epoch >= state.epoch:
            return
        if now < self._peer_resend_seconds.get(node_id, now) or node_id in self._retired_nodes(
            epoch
        ):
            return
        self._peer_resend_seconds[node_id] = now + RESEND_SECONDS
        for message in self._statements.messages_of(epoch):
            self._account.send((node_id,), message)
        if (
            self._previous_statement is not None
            and self._previous_statement.statement.epoch == epoch
        ):
            switch = self._statements.sign_switch(self._previous_statement.statement)
            self._account.send((node_id,), SwitchMessage(signed=switch))

    def _retired_nodes(self, epoch: Epoch) -> tuple[NodeId, ...]:
        """Return the nodes that were retired when this node closed the given epoch."""
        if self._previous_statement is None:
            return ()
        digest = self._previous_statement.statement.digest
        return tuple(
            node_id
            for retirement in self._statements.retirements
            if retirement.epoch == epoch and retirement.digest == digest
            for node_id in retirement.retired
        )

    def handle_statement(self, signed: SignedClosingStatement) -> None:
        """Handle a closing statement, relaying it if new."""
        if self._statements.add_statement(signed):
            self._relay(ClosingMessage(signed=signed))

    def handle_switch(self, signed: SignedSwitch) -> None:
        """Handle an epoch switch notice, relaying it if new."""
        if self._statements.add_switch(signed):
            self._relay(SwitchMessage(signed=signed))

    def _relay(self, message: ClosingMessage | SwitchMessage) -> None:
        if not self._retirements:
            return
        others = [
            node_id
            for node_id in self._retirements[-1].signers
            if node_id != self._account.state.node_id
        ]
        chosen = self._rng.sample(others, min(RELAY_COUNT, len(others)))
        self._account.send(chosen, message)

    def advance(self, now: float) -> None:
        """Sign, resend or complete the closing as far as possible."""
        account = self._account
        state = account.state
        resend_seconds = self._resend_seconds
        self._resend_seconds = None
        if not self._retirements or state.epoch is None or not account.is_trusted:
            return
        if account.pending_state.epoch != state.epoch:
            return  # the switch is being persisted
        record = self._retirements[-1]
        if state.node_id in record.retired:
            account.quarantine("an operator has retired this node")
            return
        finished = self._completed_by_peer()
        if finished is not None:
            self._send_statement(finished, resend_seconds, now)
            self._finish(finished)
        elif self._may_sign(record):
            self._freeze_and_send(record, resend_seconds, now)
            self._finish(record)

    def _may_sign(self, record: RetireCommand) -> bool:
        """Whether this node may sign the highest-ranked record; alerts if not."""
        account = self._account
        where = f"retirement {record.rank} of epoch {record.epoch.number}"
        frozen = account.pending_state.frozen
        if account.state.node_id not in record.signers:
            account.alarm(f"{where} omits a node")
        elif len(self._retirements) > 1 and self._retirements[-2].rank == record.rank:
            account.alarm(
                f"two retirements of rank {record.rank} contradict each other, so neither is "
                "signed; an operator must sign a retirement of the next rank"
            )
        elif frozen is not None and not _may_follow(frozen, record):
            account.alarm(
                f"{where} is not signed: this node already signed a record of rank {frozen.rank} "
                "that is no longer in its operator log; if that record was revoked, sign a "
                f"retirement of rank {frozen.rank + 1}"
            )
        else:
            return True
        return False

    def _completed_by_peer(self) -> RetireCommand | None:
        """Return a record that another signer completed and this node may safely follow.

        That signer must be required by every higher-ranked record, any of which this node may have
        signed. It will never sign them, so none of them can complete.
        """
        frozen = self._account.pending_state.frozen
        if frozen is None:
            return None  # completion requires this node's statement
        # Without the record that this node signed, its signers are unknown, and nothing proves that
        # it cannot complete. A lower rank is then not safe to follow.
        is_known = any(_is_frozen_for(frozen, retirement) for retirement in self._retirements)
        for retirement in self._retirements:
            is_lower = retirement.rank < frozen.rank and is_known
            if not (is_lower or _is_frozen_for(frozen, retirement)):
                continue
            higher = [other for other in self._retirements if other.rank > retirement.rank]
            for finisher in self._statements.finishers(retirement):
                if all(finisher in other.signers for other in higher):
                    return retirement
        return None

    def _freeze_and_send(
        self, record: RetireCommand, resend_seconds: float | None, now: float
    ) -> None:
        """Freeze once idle and the record is durable; send the statement once the freeze is."""
        account = self._account
        frozen = Frozen(rank=record.rank, digest=record.digest)
        if account.pending_state.frozen != frozen:
            omitted = [
                node_id for node_id in account.state.members if node_id not in record.members
            ]
            if omitted:
                account.alarm(
                    f"retirement {record.rank} of epoch {record.epoch.number} does not name the "
                    f"member {omitted[0].short}: it is not signed"
                )
            elif account.is_idle and self._is_persisted:
                # The statement must be final, so no write may be pending. And the retirement must
                # be on disk, or after a crash this node would not know what it had signed.
                account.persist(Froze(frozen=frozen))
        elif account.state.frozen == frozen:
            self._send_statement(record, resend_seconds, now)

    def _send_statement(self, record: RetireCommand, due_seconds: float | None, now: float) -> None:
        """Send the closing statement, and resend it when `due_seconds` is reached.

        The account never changes after its first freeze, so statements for lower ranks can be
        reproduced after a restart.
        """
        account = self._account
        if account.state.frozen is None or account.state.node_id not in record.signers:
            return
        if record.digest not in self._signed_digests:
            if not self._sign_statement(record):
                return
            due_seconds = now
        self._resend_seconds = now if due_seconds is None else due_seconds
        statement = self._statements.statement_of(record, account.state.node_id)
        if statement is not None and now >= self._resend_seconds:
            self._resend_seconds = now + RESEND_SECONDS
            others = (node_id for node_id in record.signers if node_id != account.state.node_id)
            account.send(others, ClosingMessage(signed=statement))

    def _sign_statement(self, record: RetireCommand) -> bool:
        """Sign the closing statement. A different one under the local key proves a rollback."""
        account = self._account
        statement = self._statements.sign_statement(record)
        if statement is None:
            account.alarm(f"retirement {record.rank} of epoch {record.epoch.number} omits a node")
            return False
        known = self._statements.statement_of(record, account.state.node_id)
        if known is not None and known.payload != statement.payload:
            account.quarantine(
                "peers hold a different closing statement from this node: its ledger is an old copy"
            )
            return False
        self._statements.remember(statement)
        self._signed_digests[record.digest] = None
        return True

    def _finish(self, record: RetireCommand) -> None:
        """Switch epochs if every signer has sent a statement and none has equivocated."""
        account = self._account
        own_id = account.state.node_id
        is_frozen_signer = account.state.frozen is not None and own_id in record.signers
        if not (is_frozen_signer and account.is_idle) or self._statements.is_contradicted(record):
            return

        statements: dict[NodeId, ClosingStatement] = {}
        for node_id in record.signers:
            signed = self._statements.statement_of(record, node_id)
            if signed is None or not _is_well_formed(record, signed.statement):
                return
            statements[node_id] = signed.statement

        try:
            outcome = settle_epoch(record, statements)
        except Malformed as error:
            account.alarm(f"epoch {record.epoch.number} cannot be closed: {error}")
            return

        own_statement = self._statements.statement_of(record, own_id)
        if own_statement is not None:
            account.persist(
                Switched(
                    epoch=outcome.epoch,
                    members=outcome.members,
                    own_shares=outcome.own_shares[own_id],
                    statement=own_statement.encoded,
                )
            )

    def handle_switch_persisted(self) -> None:
        """Notify all signers once the switch is durable, retaining statements for slow peers."""
        state = self._account.state
        records = self._retirements
        self._retirements = ()
        self._resend_seconds = None
        self._signed_digests.clear()
        if state.epoch is None or state.last_statement is None:
            return
        self._statements.forget_before(state.epoch.number - 1)
        self._previous_statement = decode_signed_statement(state.last_statement)
        switch = self._statements.sign_switch(self._previous_statement.statement)
        signers = dict.fromkeys(signer for retirement in records for signer in retirement.signers)
        others = [node_id for node_id in signers if node_id != state.node_id]
        self._account.send(others, SwitchMessage(signed=switch))


def _is_frozen_for(frozen: Frozen, record: RetireCommand) -> bool:
    """Whether the account was frozen for this record."""
    return (frozen.rank, frozen.digest) == (record.rank, record.digest)


def _may_follow(frozen: Frozen, record: RetireCommand) -> bool:
    """Whether the record is the one already signed or has a higher rank."""
    return record.rank > frozen.rank or _is_frozen_for(frozen, record)


def _is_well_formed(record: RetireCommand, statement: ClosingStatement) -> bool:
    """Whether a statement has one sequence number per member and valid member indexes."""
    count = len(record.members)
    return len(statement.last_in) == count and all(index < count for index, *_ in statement.outbox)
