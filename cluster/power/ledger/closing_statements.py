"""Signing, verification and bounded storage of closing statements and switch notices.

To reclaim the power of a dead node, an operator signs a *retirement* record, which ends the
ledger's present *epoch*. Each remaining node, a *signer*, then signs a *closing statement* of its
final balance. A node that has all statements computes its balance in the next epoch, and announces
that with a *switch notice*. A retirement of a higher *rank* supersedes an unfinished one. `closing`
runs this protocol.

Both are individually signed, so any node can relay them. They count only from a record's required
signers, or from members while the record is unknown. If a node signs two statements for one record,
both are relayed and neither is used, since nodes could otherwise reach different outcomes.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.signatures import Purpose, Signer, Verifier
from cluster.power.ledger.account import Account
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.messages import (
    ClosingMessage,
    ClosingStatement,
    SignedClosingStatement,
    SignedSwitch,
    Switch,
    SwitchMessage,
    encode_statement,
    encode_switch,
)
from cluster.power.units import Epoch, PowerDomainId

UNMATCHED_STATEMENTS_MAX = 16
"""Statements stored per member for unknown records."""

PublicKeyOf = Callable[[NodeId], bytes | None]
"""Returns a member's public key, or None if its certificate is unknown."""


class _Key(NamedTuple):
    """Identifies a statement or notice by its retirement record and its signer."""

    epoch: Epoch
    rank: int
    digest: bytes
    signer: NodeId

    @classmethod
    def of(cls, content: ClosingStatement | Switch) -> _Key:
        return cls(content.epoch, content.rank, content.digest, content.node_id)

    def refers_to(self, record: RetireCommand) -> bool:
        return (self.epoch, self.rank, self.digest) == (record.epoch, record.rank, record.digest)


class ClosingStatementStore:
    """Closing statements and switch notices of the current and previous epoch."""

    def __init__(
        self, account: Account, *, signer: Signer, verifier: Verifier, public_key_of: PublicKeyOf
    ) -> None:
        self._account = account
        self._signer = signer
        self._verifier = verifier
        self._public_key_of = public_key_of
        self.retirements: tuple[RetireCommand, ...] = ()
        """All known retirement records."""
        self._statements: dict[_Key, SignedClosingStatement] = {}
        self._conflicting: dict[_Key, SignedClosingStatement] = {}
        """Second statements, which prove equivocation."""
        self._switches: dict[_Key, SignedSwitch] = {}

    def add_statement(self, signed: SignedClosingStatement) -> bool:
        """Store a closing statement; return whether it is new and valid."""
        statement = signed.statement
        key = _Key.of(statement)
        known = self._statements.get(key)
        if known is not None and (known.payload == signed.payload or key in self._conflicting):
            return False
        if not self._is_eligible(key):
            return False
        if not self._is_signed(
            statement.node_id, signed.domain_id, signed.payload, signed.signature
        ):
            return False
        if known is None:
            self._statements[key] = signed
        else:
            self._conflicting[key] = signed
            self._account.alarm(
                f"{statement.node_id.short} signed conflicting closing statements for epoch "
                f"{statement.epoch.number}, so the epoch cannot close; retire that node as well"
            )
        return True

    def add_switch(self, signed: SignedSwitch) -> bool:
        """Store a switch notice; return whether it is new and valid."""
        switch = signed.switch
        key = _Key.of(switch)
        if key in self._switches or self._record_of(key) is None or not self._is_eligible(key):
            return False
        if not self._is_signed(switch.node_id, signed.domain_id, signed.payload, signed.signature):
            return False
        self._switches[key] = signed
        if self._switch_count(key.signer, key.epoch) > 1:
            self._account.alarm(
                f"{switch.node_id.short} reports closing epoch {switch.epoch.number} in two ways, "
                "so both reports are ignored; retire that node"
            )
        return True

    def _is_eligible(self, key: _Key) -> bool:
        """Whether the signer is eligible and the epoch is the current or pending one."""
        account = self._account
        # `pending_state` covers a new node whose account is not yet durable.
        if key.epoch not in (account.state.epoch, account.pending_state.epoch):
            return False
        record = self._record_of(key)
        if record is not None:
            return key.signer in record.signers
        if key.signer not in (*account.state.members, *account.pending_state.members):
            return False
        # A statement can arrive before its record. The limit stops a faulty member from filling
        # memory with statements for records that do not exist.
        unmatched = (stored for stored in self._statements if self._record_of(stored) is None)
        return sum(stored.signer == key.signer for stored in unmatched) < UNMATCHED_STATEMENTS_MAX

    def _record_of(self, key: _Key) -> RetireCommand | None:
        return next((record for record in self.retirements if key.refers_to(record)), None)

    def _is_signed(
        self, node_id: NodeId, domain_id: PowerDomainId, payload: bytes, signature: bytes
    ) -> bool:
        public_key = self._public_key_of(node_id)
        if public_key is None or NodeId.of_public_key(public_key) != node_id:
            return False
        message = Purpose.POWER_STATEMENT.wrap(payload)
        return domain_id == self._account.state.domain_id and self._verifier.verify(
            public_key=public_key, signature=signature, message=message
        )

    def _switch_count(self, signer: NodeId, epoch: Epoch) -> int:
        """Return with how many records a node claims to have closed an epoch."""
        return sum(key.signer == signer and key.epoch == epoch for key in self._switches)

    def remember(self, signed: SignedClosingStatement) -> None:
        """Store a locally signed statement without verification."""
        self._statements.setdefault(_Key.of(signed.statement), signed)

    def sign_statement(self, record: RetireCommand) -> SignedClosingStatement | None:
        """Sign the local closing statement; None if the record omits a transfer recipient."""
        state = self._account.state
        member_index = {node_id: index for index, node_id in enumerate(record.members)}
        if any(to not in member_index for to in state.outbox):
            return None
        statement = ClosingStatement(
            node_id=state.node_id,
            epoch=record.epoch,
            rank=record.rank,
            digest=record.digest,
            own_shares=state.own_shares,
            outbox=tuple(
                (member_index[to], transfer.sequence, transfer.shares)
                for to, transfer in sorted(state.outbox.items())
            ),
            last_in=tuple(state.last_in.get(member, 0) for member in record.members),
        )
        payload = encode_statement(state.domain_id, statement)
        signature = self._signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
        return SignedClosingStatement(
            domain_id=state.domain_id, statement=statement, payload=payload, signature=signature
        )

    def sign_switch(self, ended: ClosingStatement) -> SignedSwitch:
        """Sign a notice that this node completed the record named in `ended`."""
        state = self._account.state
        switch = Switch(
            node_id=state.node_id, epoch=ended.epoch, rank=ended.rank, digest=ended.digest
        )
        payload = encode_switch(state.domain_id, switch)
        signature = self._signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
        return SignedSwitch(
            domain_id=state.domain_id, switch=switch, payload=payload, signature=signature
        )

    def statement_of(self, record: RetireCommand, node_id: NodeId) -> SignedClosingStatement | None:
        """The statement of a signer, if it is known."""
        return self._statements.get(_Key(record.epoch, record.rank, record.digest, node_id))

    def is_contradicted(self, record: RetireCommand) -> bool:
        """Whether any signer equivocated on this record."""
        return any(key.refers_to(record) for key in self._conflicting)

    def finishers(self, record: RetireCommand) -> tuple[NodeId, ...]:
        """Return the nodes that closed the epoch with this record and no other."""
        return tuple(
            key.signer
            for key in self._switches
            if key.refers_to(record) and self._switch_count(key.signer, key.epoch) == 1
        )

    def messages_of(self, epoch: Epoch) -> Iterator[ClosingMessage | SwitchMessage]:
        """Yield an epoch's statements and notices for retransmission."""
        for statements in (self._statements, self._conflicting):
            for key, signed in statements.items():
                if key.epoch == epoch:
                    yield ClosingMessage(signed=signed)
        for key, switch in self._switches.items():
            if key.epoch == epoch:
                yield SwitchMessage(signed=switch)

    def forget_before(self, number: int) -> None:
        """Discard statements and notices of epochs before `number`."""
        for store in (self._statements, self._conflicting, self._switches):
            outdated = [key for key in store if key.epoch.number < number]
            for key in outdated:
                del store[key]
