"""Signing, verification and bounded storage of closing statements and switch notices.

Both are individually signed, so any node can relay them. They count only from a record's required
signers, or from members while the record is unknown. If a node signs two statements for one record,
both are relayed and neither is used, since nodes could otherwise reach different outcomes.
"""

from collections.abc import Callable, Iterator

from cluster.base.ids import NodeId
from cluster.base.signatures import Purpose, Signer, Verifier
from cluster.rack.ledger.account import Account
from cluster.rack.ledger.commands import RetireCommand
from cluster.rack.ledger.messages import (
    ClosingMessage,
    ClosingStatement,
    SignedClosingStatement,
    SignedSwitch,
    Switch,
    SwitchMessage,
    encode_statement,
    encode_switch,
)
from cluster.rack.units import Epoch, PowerDomainId

UNNAMED_MAX = 16
"""Statements stored per member for unknown records."""

PublicKeyOf = Callable[[NodeId], bytes | None]
"""Returns a member's public key, or None if its certificate is unknown."""

_Key = tuple[Epoch, int, bytes, NodeId]


class ClosingStatementStore:
    """Closing statements and switch notices of the current and previous epoch."""

    def __init__(
        self, account: Account, *, signer: Signer, verifier: Verifier, public_key_of: PublicKeyOf
    ) -> None:
        self._account = account
        self._signer = signer
        self._verifier = verifier
        self._public_key_of = public_key_of
        self.named: tuple[RetireCommand, ...] = ()
        """All known retirement records."""
        self._statements: dict[_Key, SignedClosingStatement] = {}
        self._seconds: dict[_Key, SignedClosingStatement] = {}
        """Second statements, which prove equivocation."""
        self._switches: dict[_Key, SignedSwitch] = {}

    def add_statement(self, signed: SignedClosingStatement) -> bool:
        """Store a closing statement; return whether it is new and valid."""
        stated = signed.statement
        key = (stated.epoch, stated.rank, stated.digest, stated.node_id)
        known = self._statements.get(key)
        if known is not None and (known.payload == signed.payload or key in self._seconds):
            return False
        if not self._is_eligible(key) or not self._is_signed(
            stated.node_id, signed.currency, signed.payload, signed.signature
        ):
            return False
        if known is None:
            self._statements[key] = signed
        else:
            self._seconds[key] = signed
            self._account.alarm(
                f"{stated.node_id.short} signed conflicting closing statements for epoch "
                f"{stated.epoch.number}, so the epoch cannot close; retire that node as well"
            )
        return True

    def add_switch(self, signed: SignedSwitch) -> bool:
        """Store a switch notice; return whether it is new and valid."""
        switch = signed.switch
        key = (switch.epoch, switch.rank, switch.digest, switch.node_id)
        if key in self._switches or self._record_of(key) is None or not self._is_eligible(key):
            return False
        if not self._is_signed(switch.node_id, signed.currency, signed.payload, signed.signature):
            return False
        self._switches[key] = signed
        if sum(self._is_same_end(key, other) for other in self._switches) > 1:
            self._account.alarm(
                f"{switch.node_id.short} reports closing epoch {switch.epoch.number} in two ways, "
                "so both reports are ignored; retire that node"
            )
        return True

    def _is_eligible(self, key: _Key) -> bool:
        """Whether the signer is eligible and the epoch is the current or pending one."""
        account = self._account
        epoch, *_, node_id = key
        if epoch not in (account.state.epoch, account.pending_state.epoch):
            return False  # `ahead` covers a new node whose account is not yet durable
        record = self._record_of(key)
        if record is not None:
            return node_id in record.signers
        if node_id not in (*account.state.members, *account.pending_state.members):
            return False
        unnamed = (
            stored_key for stored_key in self._statements if self._record_of(stored_key) is None
        )
        return sum(stored_key[3] == node_id for stored_key in unnamed) < UNNAMED_MAX

    def _record_of(self, key: _Key) -> RetireCommand | None:
        epoch, rank, digest, _ = key
        return next(
            (
                stored_key
                for stored_key in self.named
                if (stored_key.epoch, stored_key.rank, stored_key.digest) == (epoch, rank, digest)
            ),
            None,
        )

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

    @staticmethod
    def _is_same_end(first: _Key, other: _Key) -> bool:
        return (first[0], first[3]) == (other[0], other[3])

    def remember(self, signed: SignedClosingStatement) -> None:
        """Store a locally signed statement without verification."""
        stated = signed.statement
        key = (stated.epoch, stated.rank, stated.digest, stated.node_id)
        self._statements.setdefault(key, signed)

    def state(self, record: RetireCommand) -> SignedClosingStatement | None:
        """Sign the local closing statement; None if the record omits a transfer recipient."""
        state = self._account.state
        places = {node_id: index for index, node_id in enumerate(record.members)}
        if any(to not in places for to in state.outbox):
            return None
        statement = ClosingStatement(
            node_id=state.node_id,
            epoch=record.epoch,
            rank=record.rank,
            digest=record.digest,
            own_shares=state.own_shares,
            outbox=tuple(
                (places[to], debt.sequence, debt.shares)
                for to, debt in sorted(state.outbox.items())
            ),
            last_in=tuple(state.last_in.get(stored_key, 0) for stored_key in record.members),
        )
        payload = encode_statement(state.domain_id, statement)
        signature = self._signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
        return SignedClosingStatement(
            currency=state.domain_id, statement=statement, payload=payload, signature=signature
        )

    def switch(self, ended: ClosingStatement) -> SignedSwitch:
        """Sign a notice that this node completed the record named in `ended`."""
        state = self._account.state
        switch = Switch(
            node_id=state.node_id, epoch=ended.epoch, rank=ended.rank, digest=ended.digest
        )
        payload = encode_switch(state.domain_id, switch)
        signature = self._signer.sign(Purpose.POWER_STATEMENT.wrap(payload))
        return SignedSwitch(
            currency=state.domain_id, switch=switch, payload=payload, signature=signature
        )

    def statement_of(self, record: RetireCommand, node_id: NodeId) -> SignedClosingStatement | None:
        """The statement of a signer, if it is known."""
        return self._statements.get((record.epoch, record.rank, record.digest, node_id))

    def is_contradicted(self, record: RetireCommand) -> bool:
        """Whether any signer equivocated on this record."""
        end = (record.epoch, record.rank, record.digest)
        return any(key[:3] == end for key in self._seconds)

    def finishers(self, record: RetireCommand) -> tuple[NodeId, ...]:
        """Return the nodes that closed the epoch with this record and no other."""
        end = (record.epoch, record.rank, record.digest)
        return tuple(
            key[3]
            for key in self._switches
            if key[:3] == end
            and sum(self._is_same_end(key, other) for other in self._switches) == 1
        )

    def of(self, epoch: Epoch) -> Iterator[ClosingMessage | SwitchMessage]:
        """Yield an epoch's statements and notices for retransmission."""
        for words in (self._statements, self._seconds):
            for key, signed in words.items():
                if key[0] == epoch:
                    yield ClosingMessage(signed=signed)
        for key, switch in self._switches.items():
            if key[0] == epoch:
                yield SwitchMessage(signed=switch)

    def forget_before(self, number: int) -> None:
        """Discard statements and notices of epochs before `number`."""
        for words in (self._statements, self._seconds, self._switches):
            for key in [stored_key for stored_key in words if stored_key[0].number < number]:
                del words[key]
