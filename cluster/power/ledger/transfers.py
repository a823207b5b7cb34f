"""Share transfers: reserve, lower the cap, settle, debit, send, credit, acknowledge.

The nodes of a rack move power between them as *shares* of its budget. The donor *debits* them in
its own ledger and sends a *grant*. The recipient *credits* them in its ledger and sends a
*receipt*. `account.state` is what is on disk, and `account.pending_state` also has the entries that
are being written. A `row` is a node's report of its account, and lists its open transfers as
`promises`.

Safety depends on this order. The sender's cap is lowered before the debit is durable, the debit is
durable before the grant is sent, and the credit is durable before the recipient's cap rises. Each
sender has at most one open transfer per recipient, so one sequence number per pair detects
duplicates.

Source: the demarcation protocol (Barbara and Garcia-Molina, VLDB Journal 3, 1994), and escrow
(O'Neil, ACM TODS 11, 1986), with settling hardware in the place of the lower limit.
"""

from collections.abc import Callable

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.account import Account
from cluster.power.ledger.commands import SLOTS_MAX
from cluster.power.ledger.messages import Grant, Receipt
from cluster.power.ledger.rollback_detection import RollbackDetector
from cluster.power.ledger.state import Credited, Debited, LedgerEntry, Settled
from cluster.power.rows import AccountReport, Credit, PendingTransfer
from cluster.power.units import SHARES_TOTAL

RESEND_FIRST_SECONDS = 0.15
RESEND_GROWTH_RATIO = 1.6
RESEND_SECONDS_MAX = 2.0
RESEND_AFTER_START_SECONDS = 0.3
CREDIT_REPORT_SECONDS = 5.0
"""How long credits are reported, so that peers do not count a completed transfer twice."""
OUTBOX_MAX = 24
"""The most that fit in an account report, or in a closing statement for a full rack."""
LARGE_OUTBOX_MAX = 16
"""The most that fit in a closing statement of a domain with more members than a rack can have."""
GRANT_COPIES = 2
"""Grants are idempotent; a duplicate costs one datagram, a loss half a second."""


class Transfers:
    """The local node's transfers in one power domain, as donor and as recipient.

    A donor reserves shares, and calls `debit` once its cap has settled. When the debit is durable,
    the grant is sent, and `send_due` repeats it until `handle_receipt` empties the outbox. A grant
    is never refunded on a timeout, because it may have arrived.

    A recipient persists a credit in `handle_grant`, and sends the receipt once that is durable.
    """

    def __init__(self, account: Account, rollback_detector: RollbackDetector) -> None:
        self._account = account
        self._rollback_detector = rollback_detector
        self._resends: dict[NodeId, tuple[float, float]] = {}
        """(next send time, backoff) by recipient."""
        self._credited_seconds: dict[NodeId, float] = {}
        self.is_refusing = False
        """Whether the hardware has refused a lower cap, for a transfer or any other reason."""

    def start(self, now: float) -> None:
        """Schedule retransmission of grants from before the restart."""
        for to in self._account.state.outbox:
            self._resends[to] = (now + RESEND_AFTER_START_SECONDS, RESEND_FIRST_SECONDS)

    def reserve(self, to: NodeId, shares: int) -> bool:
        """Reserve shares, to be debited once the cap is lowered; return whether possible.

        Reservations for the same recipient merge into one transfer.
        """
        account = self._account
        is_rack_sized = len(account.state.members) <= SLOTS_MAX
        outbox_max = OUTBOX_MAX if is_rack_sized else LARGE_OUTBOX_MAX
        open_count = len(account.reserved) + len(account.pending_state.outbox)
        # Only one transfer per recipient may be unacknowledged. Adding to a reservation takes no
        # further place in the outbox.
        can_give = (
            account.state.is_open
            and to in account.state.members
            and to != account.state.node_id
            and to not in account.pending_state.outbox
            and (to in account.reserved or open_count < outbox_max)
            and self._rollback_detector.trusts(to)
            and 0 < shares <= account.spendable_shares
        )
        if can_give:
            account.reserved[to] = account.reserved.get(to, 0) + shares
        return can_give

    def debit(self) -> None:
        """Debit all reservations. The hardware must already enforce the reduced allowance."""
        account = self._account
        for to, shares in tuple(account.reserved.items()):
            sequence = account.pending_state.out_sequences.get(to, 0) + 1
            account.persist(Debited(to=to, sequence=sequence, shares=shares))
            del account.reserved[to]
            self.is_refusing = False

    def abort(self) -> None:
        """Cancel all reservations because the cap could not be lowered."""
        self._account.reserved.clear()
        self.is_refusing = True

    def send_due(self, make_report: Callable[[], AccountReport], now: float) -> None:
        """Resend unacknowledged grants, indefinitely, while the account is trusted."""
        if not self._account.is_trusted:
            return
        for to, (due, wait_seconds) in tuple(self._resends.items()):
            if now < due:
                continue
            if self._send(to, make_report(), copies=1):
                wait_seconds = min(RESEND_SECONDS_MAX, wait_seconds * RESEND_GROWTH_RATIO)
                self._resends[to] = (now + wait_seconds, wait_seconds)

    def _send(self, to: NodeId, row: AccountReport, *, copies: int) -> bool:
        """Send the grant for a recipient's open transfer; return False if there is none."""
        state = self._account.state
        transfer = state.outbox.get(to)
        if transfer is None or state.epoch is None:
            self._resends.pop(to, None)
            return False
        # The recipient requires this transfer in the report, and encoding truncates the list.
        recipient_first = sorted(row.promises, key=lambda promise: promise.to != to)
        row = replace(row, promises=tuple(recipient_first))
        grant = Grant(
            epoch=state.epoch, sequence=transfer.sequence, shares=transfer.shares, row=row
        )
        self._account.send((to,), grant, copies=copies)
        return True

    @property
    def deadline(self) -> float | None:
        """When the next retransmission is due."""
        if not self._account.is_trusted:
            return None
        return min((due for due, _ in self._resends.values()), default=None)

    def handle_grant(
        self, donor: NodeId, grant: Grant, row: AccountReport, *, is_closing: bool
    ) -> None:
        """Credit a valid grant, or acknowledge it again if it is already durable."""
        account = self._account
        state = account.state
        if grant.epoch != state.epoch or donor not in state.members:
            return
        if grant.sequence <= state.last_in.get(donor, 0):
            self._acknowledge(donor, row)  # a duplicate; the receipt may have been lost
            return
        last = account.pending_state.last_in.get(donor, 0)
        if grant.sequence <= last:
            return  # the credit is being written, and is acknowledged once it is durable
        if is_closing or account.is_frozen_or_switching:
            return  # the closing statement must be final; it settles open transfers
        if not account.is_trusted or grant.shares <= 0:
            return
        if not self._rollback_detector.trusts(donor):
            return
        if grant.sequence != last + 1:
            self._rollback_detector.handle_gap(donor, grant.sequence)
            return
        if self._is_covered(donor, grant):
            account.persist(Credited(donor=donor, sequence=grant.sequence, shares=grant.shares))

    def _is_covered(self, donor: NodeId, grant: Grant) -> bool:
        """Whether the sender's report, under the same signature, backs the grant.

        The grant must appear in the report, where peers can audit it, and fit in the total with the
        local balance. A stale report may count shares twice; the grant then waits for a resend.
        """
        account = self._account
        own_shares = self._account.pending_state.own_shares
        to = account.state.node_id
        row = grant.row
        promise = PendingTransfer(to=to, sequence=grant.sequence, shares=grant.shares)
        if promise not in row.promises or grant.shares + own_shares > SHARES_TOTAL:
            account.alarm(
                f"{donor.short} granted more shares than its account or the power domain holds; "
                "the transfer is rejected"
            )
            return False
        return (
            row.shares + sum(transfer.shares for transfer in row.promises) + own_shares
            <= SHARES_TOTAL
        )

    def _acknowledge(self, donor: NodeId, row: AccountReport) -> None:
        """Acknowledge the last credited sequence, which also reveals a sender's rollback."""
        state = self._account.state
        last = state.last_in.get(donor, 0)
        if state.epoch is not None and last:
            self._account.send((donor,), Receipt(epoch=state.epoch, sequence=last, row=row))

    def handle_receipt(self, recipient: NodeId, receipt: Receipt) -> None:
        """Complete an acknowledged transfer."""
        account = self._account
        if receipt.epoch != account.state.epoch or account.is_frozen_or_switching:
            return
        if receipt.sequence > account.pending_state.out_sequences.get(recipient, 0):
            self._rollback_detector.check_credit(recipient, receipt.sequence)
            return
        transfer = account.pending_state.outbox.get(recipient)
        is_on_disk = account.state.outbox.get(recipient) == transfer
        if transfer is not None and is_on_disk and transfer.sequence == receipt.sequence:
            account.persist(Settled(to=recipient, sequence=receipt.sequence))

    def handle_persisted(self, entry: LedgerEntry, row: AccountReport, now: float) -> None:
        """Continue a transfer once its entry is durable."""
        match entry:
            case Debited(to=to):
                self._send(to, row, copies=GRANT_COPIES)
                self._resends[to] = (now + RESEND_FIRST_SECONDS, RESEND_FIRST_SECONDS)
            case Credited(donor=donor):
                self._credited_seconds[donor] = now
                self._acknowledge(donor, row)
            case Settled(to=to):
                self._resends.pop(to, None)
            case _:
                pass

    def forget(self) -> None:
        """Clear timers after an epoch switch, which settles all open transfers."""
        self._resends.clear()
        self._credited_seconds.clear()

    def promises(self) -> tuple[PendingTransfer, ...]:
        """Return reserved and unacknowledged outgoing transfers."""
        pending_state = self._account.pending_state
        reserved = (
            PendingTransfer(
                to=to, sequence=pending_state.out_sequences.get(to, 0) + 1, shares=shares
            )
            for to, shares in self._account.reserved.items()
        )
        sent = (
            PendingTransfer(to=to, sequence=transfer.sequence, shares=transfer.shares)
            for to, transfer in pending_state.outbox.items()
        )
        return (*reserved, *sent)

    def credits(self, now: float) -> tuple[Credit, ...]:
        """Return the last credit from each recent sender."""
        last_in = self._account.state.last_in
        return tuple(
            Credit(donor=donor, sequence=last_in[donor])
            for donor, credited_seconds in self._credited_seconds.items()
            if now - credited_seconds < CREDIT_REPORT_SECONDS and donor in last_in
        )
