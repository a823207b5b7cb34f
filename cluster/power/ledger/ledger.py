"""The I/O-free ledger state machine of one node in one power domain.

A *power domain* is a rack, row or feed with a budget. Each member keeps its own part of that budget
in a *ledger* on its disk, so no leader or quorum is needed. Its *floor* is the power that is always
reserved for it. A `row` is a node's report of its account to its peers, and the *genesis* is the
operator's record that creates the domain.

Terms:

- The budget above the margin and the slots' floors is divided into `SHARES_TOTAL` *shares*. A
  node's *allowance* is what its spendable shares are worth, in watts above its floor.
- The *bound* is the highest cap above the floor that may still affect the node's draw. The hardware
  has *settled*, and the node *complies*, when the bound is at most the allowance.
- A donor *debits* shares to its *outbox* and sends a *grant*. The recipient *credits* them.
- An *incarnation* is one run of the agent. `closing` defines epochs and retirements.

The invariants are numbered as in `docs/internals/power-proofs.md`. I4, the gate, is outside the
ledger.

Guarantee: the enforced caps above the floors, summed over the domain, never exceed its budget.

* I1, conservation. Only genesis creates shares. A debit moves shares from the balance to the
  outbox, and a credit adds the amount granted from that outbox. The transfer's sequence number is
  persisted with the credit, so it applies once. At all times and across crashes, balances plus
  uncredited outbox entries therefore equal the total. An epoch closes with statements from all
  signers, whose accounts are then frozen; the outcome is a function of those statements and
  distributes only what they do not hold. The signed rank is persisted with its record's digest and
  no lower rank is signed later, so an epoch has one outcome.
* I2, local bound. `allowance_watts` falls as soon as shares are reserved or a lower budget arrives,
  and rises only after a credit or higher budget is durable. A debit is written only after the
  reported bound has fallen to the allowance. So the hardware can never draw
  more than the durable balance is worth under the budget that the node last complied with.
* I3, global bound. By I1 and I2, the total possible draw is at most the largest budget that any
  powered node may still be using.
* I5, layout changes. A prepared change is acknowledged only when its record and its lower budget
  are durable and the hardware has settled under them, so no restart restores the higher cap.
  A node that cannot go that low acknowledges a change that raises its floor to at least its cap.
  It does not report that it complies, so peers still cover for it if the change is cancelled.
* An unreachable node keeps its shares until an operator confirms that it is off (`closing`).
* A disk rollback breaks I1 and is locally undetectable. A restarted node therefore raises no cap
  and starts no transfer until live peers report their records (`rollback_detection`). This is not a
  proof: the peer with the evidence may be unreachable.
* A malicious member controls its own machine but has bounded influence on others. Its grants must
  appear in its own report and leave room for the recipient's balance; conflicting closing
  statements are both ignored; and it cannot lower a node whose ledger it has confirmed in that
  node's current incarnation.
* Apart from the rollback check, time only schedules retransmissions.

`rebalancing` proposes transfers and `actuator` applies caps.
"""

import random
from functools import partial

from cluster.base.ids import NodeId
from cluster.base.signatures import Signer, Verifier
from cluster.base.structs import dataclass, replace
from cluster.power.ledger.account import Account, Effect
from cluster.power.ledger.closing import EpochCloser
from cluster.power.ledger.closing_statements import PublicKeyOf
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.messages import (
    AccountUpdate,
    ClosingMessage,
    Grant,
    Message,
    Receipt,
    RollbackQuery,
    RollbackResponse,
    SwitchMessage,
)
from cluster.power.ledger.rollback_detection import RollbackDetector
from cluster.power.ledger.state import (
    BudgetTaken,
    Complied,
    LedgerEntry,
    LedgerState,
    MemberAdded,
    Opened,
    OutboxTransfer,
    Started,
    Switched,
)
from cluster.power.ledger.transfers import Transfers
from cluster.power.rows import NO_DEMAND, STAMP_BITS, AccountReport, PowerDemand
from cluster.power.units import FIRST_EPOCH, BudgetVersion, Epoch, PowerDomainId, watts_of

_GENESIS = "genesis"
"""The key of the hold on an account whose genesis was superseded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerView:
    """A snapshot of the local account."""

    domain_id: PowerDomainId
    epoch: Epoch | None
    members: tuple[NodeId, ...]
    own_shares: int
    reserved_shares: int
    """Shares set aside for transfers while the cap is being lowered."""
    sent: tuple[tuple[NodeId, OutboxTransfer], ...]
    """The transfers that await their receipt, with their recipients."""
    allowance_watts: int
    own_watts: int
    version: BudgetVersion
    """The newest budget on disk."""
    complied: BudgetVersion
    """The newest budget that the hardware is known to enforce."""
    bound_watts: int | None
    """The highest cap above the floor that may affect the draw; None if unknown."""
    is_refusing: bool
    is_closing: bool
    absent: tuple[NodeId, ...]
    """Nodes whose closing statement a pending retirement still needs."""
    quarantine: str
    """Why the ledger is permanently untrusted; otherwise empty."""
    alarms: tuple[str, ...]


class Ledger:
    """Coordinates an account's transfers, budget changes and epoch closing.

    `Account` holds the state. `Transfers`, `EpochCloser` and `RollbackDetector` each run one
    protocol on it, and this class routes inputs to them.

    An input is a message, a timer, a configuration, a new bound or a completed write. After each,
    `_run_enabled_steps` takes every step that has become safe, and returns the effects for the
    caller to perform: entries to append, messages to send and alarms.
    """

    def __init__(
        self,
        *,
        state: LedgerState,
        signer: Signer,
        verifier: Verifier,
        public_key_of: PublicKeyOf,
        rng: random.Random,
        may_open: bool = True,
    ) -> None:
        """Start from replayed state. `may_open` is False if an expected log is missing."""
        self._account = Account(state)
        self._rollback_detector = RollbackDetector(self._account)
        self._transfers = Transfers(self._account, self._rollback_detector)
        self._epoch_closer = EpochCloser(
            self._account,
            signer=signer,
            verifier=verifier,
            public_key_of=public_key_of,
            rng=rng,
        )
        self._may_open = may_open
        self._config: DomainConfig | None = None
        self._is_config_persisted = False
        self._bound_watts: int | None = None
        self._has_settled_since_start = False
        """Whether the hardware has complied since startup. Until then, earlier grants are not
        resent, because a reboot may have reset the cap that backed them.
        """
        self._demand: PowerDemand = NO_DEMAND
        self._report_count = 0
        self._confirmed_limit_watts: int | None = None
        """The temporary limit under which the hardware has settled."""
        self._announced_limit_watts: int | None = None
        self.acknowledged: tuple[str, ...] = ()
        """IDs of the pending layout changes for which this node has lowered its cap."""

    def start(self, now: float) -> list[Effect]:
        """Start a new incarnation, which is persisted before any message is sent."""
        self._account.persist(Started(incarnation=self._account.state.incarnation + 1))
        self._transfers.start(now)
        self._rollback_detector.start(now)
        return self._account.drain()

    def receive(self, sender: NodeId, message: Message, now: float) -> list[Effect]:
        """Handle a message from an authenticated sender."""
        match message:
            case AccountUpdate(row=row) if row.node_id == sender:
                self.handle_report(row, now)
            case Grant(row=row) if row.node_id == sender:
                self.handle_report(row, now)
                is_closing = self._epoch_closer.is_closing
                self._transfers.handle_grant(
                    sender, message, self._make_report(now), is_closing=is_closing
                )
            case Receipt(row=row) if row.node_id == sender:
                self.handle_report(row, now)
                self._transfers.handle_receipt(sender, message)
            case RollbackQuery(row=row) if row.node_id == sender:
                self._rollback_detector.handle_query(sender, message, self._make_report(now))
                self.handle_report(row, now)
            case RollbackResponse(row=row) if row.node_id == sender:
                self._rollback_detector.handle_response(sender, message)
                self.handle_report(row, now)
            case ClosingMessage(signed=signed):
                self._epoch_closer.handle_statement(signed)
            case SwitchMessage(signed=switched):
                self._epoch_closer.handle_switch(switched)
            case _:
                pass
        return self._run_enabled_steps(now)

    def advance(self, now: float) -> list[Effect]:
        """Run due timers."""
        return self._run_enabled_steps(now)

    def deadline(self) -> float | None:
        """Return when `advance` is next due, or None if idle."""
        resend = self._transfers.deadline if self._has_settled_since_start else None
        closing = None if self._is_unverified else self._epoch_closer.deadline
        deadlines = (resend, closing, self._rollback_detector.deadline)
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def view(self) -> LedgerView:
        """Return a snapshot of the account."""
        account = self._account
        state = self._account.state
        return LedgerView(
            domain_id=state.domain_id,
            epoch=state.epoch,
            members=state.members,
            own_shares=state.own_shares,
            reserved_shares=sum(account.reserved.values()),
            sent=tuple(state.outbox.items()),
            allowance_watts=account.allowance_watts,
            own_watts=watts_of(state.own_shares, account.budget_watts),
            version=state.version,
            complied=state.complied,
            bound_watts=self._bound_watts,
            is_refusing=self._transfers.is_refusing,
            is_closing=self._epoch_closer.is_closing,
            absent=self._epoch_closer.absent,
            quarantine=state.quarantine,
            alarms=account.alarms,
        )

    @property
    def state(self) -> LedgerState:
        """The durable state."""
        return self._account.state

    @property
    def allowance_watts(self) -> int:
        """The highest permitted cap above the floor."""
        return self._account.allowance_watts

    @property
    def may_trade(self) -> bool:
        """Whether transfers may start: the account is open, trusted and not closing."""
        account = self._account
        state = self._account.pending_state
        is_busy = self._epoch_closer.is_closing or self._rollback_detector.is_checking
        return state.is_open and state.frozen is None and account.is_trusted and not is_busy

    @property
    def is_opening(self) -> bool:
        """Whether the entry that opens the account is on its way to the disk."""
        return self._account.pending_state.is_open and not self._account.state.is_open

    @property
    def is_checking_rollback(self) -> bool:
        """Whether the rollback check is pending, during which the cap must not rise."""
        return self._rollback_detector.is_checking

    def set_demand(self, demand: PowerDemand) -> None:
        """Set the demand included in account reports."""
        self._demand = demand

    def row(self, now: float) -> AccountReport | None:
        """Return the account report for peers; None before the account is opened."""
        return None if self._account.state.epoch is None else self._make_report(now)

    def reserve(self, to: NodeId, shares: int, now: float) -> tuple[bool, list[Effect]]:
        """Try to reserve shares for a transfer; return success and effects.

        The allowance falls immediately. The caller must lower the cap and then call `set_bound`.
        """
        is_begun = self.may_trade and self._transfers.reserve(to, shares)
        return is_begun, self._run_enabled_steps(now)

    def cancel_reservations(self, now: float) -> list[Effect]:
        """Cancel reservations that are no longer wanted. Nothing has been debited or sent yet."""
        self._account.reserved.clear()
        return self._run_enabled_steps(now)

    def set_bound(self, bound_watts: int | None, now: float) -> list[Effect]:
        """Update the highest cap above the floor that may affect the draw (None if unknown).

        An unchanged bound is a no-op, since every other input advances the ledger itself.
        """
        if bound_watts == self._bound_watts:
            return []
        self._bound_watts = bound_watts
        return self._run_enabled_steps(now)

    def set_limit(self, watts: int | None, announced_watts: int | None, now: float) -> list[Effect]:
        """Value all shares at no more than `watts`, or lift that with None.

        Once the hardware has settled, reports carry `announced_watts` in place of the budget.
        """
        self._account.limit_watts = watts
        self._announced_limit_watts = announced_watts
        if watts is None or self._confirmed_limit_watts is None:
            self._confirmed_limit_watts = None
        else:
            # A higher limit lets the cap rise at once. A lower one counts only once it has settled.
            self._confirmed_limit_watts = max(watts, self._confirmed_limit_watts)
        return self._run_enabled_steps(now)

    @property
    def reported_version(self) -> BudgetVersion:
        """The budget that the hardware enforces, lowered by a confirmed temporary limit."""
        complied = self._account.state.complied
        confirmed = self._confirmed_limit_watts
        announced = self._announced_limit_watts
        if confirmed is None or announced is None:
            return complied
        return replace(complied, watts=min(complied.watts, max(confirmed, announced)))

    def handle_cap_refused(self, now: float) -> list[Effect]:
        """Cancel reservations because the cap could not be lowered."""
        self._transfers.abort()
        return self._run_enabled_steps(now)

    def clear_refusal(self) -> None:
        """Clear the refusal flag when no decrease is needed, so peers do not starve this node."""
        self._transfers.is_refusing = False

    def handle_report(self, row: AccountReport, now: float) -> None:
        """Handle a peer's account report, which may reveal a local rollback."""
        state = self._account.state
        if row.node_id == state.node_id:
            return
        self._epoch_closer.handle_peer_epoch(row.node_id, row.epoch, now)
        self._rollback_detector.handle_report(row)

    def recheck_rollback(self, now: float) -> list[Effect]:
        """Restart the rollback check, because memory and disk may both have been restored."""
        if self._account.state.is_open:
            self._rollback_detector.restart(now)
        return self._run_enabled_steps(now)

    def apply_config(
        self, config: DomainConfig, now: float, *, is_kept: bool = True
    ) -> list[Effect]:
        """Apply the current domain configuration.

        `is_kept` means that its records are durable. No retirement is signed before that, because
        after a crash the node would not know what it had signed.
        """
        self._config = config
        self._is_config_persisted = is_kept
        self._apply_membership_and_budget()
        return self._run_enabled_steps(now)

    def confirm_persisted(self, number: int, now: float) -> tuple[LedgerEntry, list[Effect]]:
        """Confirm that an entry is durable; return it and the resulting effects."""
        entry = self._account.confirm_persisted(number)
        self._transfers.handle_persisted(entry, self._make_report(now), now)
        match entry:
            case Switched():
                self._transfers.forget()
                self._rollback_detector.handle_epoch_switched(now)
                self._epoch_closer.handle_switch_persisted()
                self._apply_membership_and_budget()
            case Opened():
                self._rollback_detector.handle_account_opened(now)
                self._apply_membership_and_budget()
            case MemberAdded():
                self._apply_membership_and_budget()
            case _:
                pass
        return entry, self._run_enabled_steps(now)

    @property
    def is_outdated(self) -> bool:
        """Whether a peer has records that this ledger lacks, which holds the node at its floor."""
        return bool(self._rollback_detector.claims)

    @property
    def _is_unverified(self) -> bool:
        """Whether the ledger may be rolled back, so no closing statement may be signed."""
        return self._rollback_detector.is_checking or bool(self._account.holds)

    def _run_enabled_steps(self, now: float) -> list[Effect]:
        """Perform every enabled step. The order matters for safety."""
        account = self._account
        self._rollback_detector.advance(partial(self._make_report, now), now)
        # A closing statement from a rolled-back ledger would state shares that were given away.
        if not self._is_unverified:
            self._epoch_closer.advance(now)

        # I2: shares may leave, and a budget counts as enforced, only once the hardware has settled.
        is_settled = self._bound_watts is not None and self._bound_watts <= account.allowance_watts
        if is_settled and account.state.is_open:
            self._confirmed_limit_watts = account.limit_watts
            if account.reserved and account.pending_state.frozen is None:
                self._transfers.debit()
            version = account.state.version
            if account.pending_state.complied != version and account.configured_version == version:
                account.persist(Complied(version=version))
        if account.state.is_open and (is_settled or self.is_within_pending_floor):
            self._acknowledge_changes()

        if is_settled:
            self._has_settled_since_start = True
        if self._has_settled_since_start and account.state.epoch is not None:
            self._transfers.send_due(partial(self._make_report, now), now)
        return account.drain()

    @property
    def is_within_pending_floor(self) -> bool:
        """Whether the cap cannot be lowered, but a pending raise of the floor covers all of it."""
        if not self._transfers.is_refusing or self._config is None or self._bound_watts is None:
            return False
        raise_watts = self._config.floor_raises().get(self._account.state.node_id)
        return raise_watts is not None and self._bound_watts <= raise_watts

    def _acknowledge_changes(self) -> None:
        """Acknowledge pending layout changes. Called only while the hardware is low enough."""
        config = self._config
        state = self._account.state
        if config is None or config.changed_layout is None or not self._is_config_persisted:
            return
        has_room = state.complied == state.version or self.is_within_pending_floor
        # I5: the lower budget must be on disk, or a restart would restore the higher cap.
        is_persisted = has_room and state.version == self._account.configured_version
        if is_persisted and state.version.watts <= config.version.watts:
            self.acknowledged = tuple(config.layout.pending)

    def _apply_membership_and_budget(self) -> None:
        """Apply configured membership, budget and retirements."""
        config = self._config
        account = self._account
        if config is None:
            return
        if account.pending_state.is_blank and not config.is_contested:
            self._open(config)
        if not account.pending_state.is_open:
            return

        self._check_genesis(config)
        # A reset ends every ledger of its own epoch or an earlier one.
        reset = config.last_reset
        epoch = account.pending_state.epoch
        if reset and epoch and epoch.number <= reset.epoch.number:
            account.quarantine("this ledger was ended by `esnode power reset`")
        account.has_slot = config.has_slot(account.state.node_id)
        # The allowance follows a lower budget at once, and a higher one only once it is durable.
        if config.version.replaces(account.configured_version):
            account.configured_version = config.version
        if config.version.replaces(account.pending_state.version):
            account.persist(BudgetTaken(version=config.version))
        self._rollback_detector.retire(sorted(config.retired_nodes))
        self._epoch_closer.apply_config(config, is_kept=self._is_config_persisted)

        # Members are added only to the epoch that they joined, and not while it is closing.
        if account.pending_state.frozen is None and not self._epoch_closer.is_closing:
            for joined in config.joined:
                is_due = joined.epoch == account.pending_state.epoch
                if is_due and joined.node_id not in account.pending_state.members:
                    account.persist(MemberAdded(node_id=joined.node_id))

    def _check_genesis(self, config: DomainConfig) -> None:
        """Hold the account while its genesis is not the effective one."""
        account = self._account
        opened_by = account.pending_state.genesis_digest
        if opened_by and opened_by != config.genesis.digest:
            account.hold(
                _GENESIS,
                "this account was opened by a superseded budget record, so its shares are void; "
                "retire this node",
            )
        else:
            account.release(_GENESIS)

    def _open(self, config: DomainConfig) -> None:
        """Open the account from the newest record that names this node."""
        account = self._account
        local_id = account.state.node_id
        opening = opening_of(config, local_id)
        current_epoch = account.pending_state.epoch
        if opening is None or (current_epoch is not None and opening.epoch <= current_epoch):
            return
        # The lost ledger may have given shares away, so the opening balance would duplicate them.
        if not self._may_open:
            account.quarantine(
                "the operator log lists this node as a member, but its ledger is missing, so its "
                "balance is unknown"
            )
            return
        account.configured_version = config.version
        account.persist(opening)

    def _make_report(self, now: float) -> AccountReport:
        """Return a new account report, with a stamp above that of every earlier one."""
        account = self._account
        state = self._account.state
        self._report_count += 1
        return AccountReport(
            node_id=state.node_id,
            stamp=state.incarnation << STAMP_BITS | self._report_count,
            epoch=state.epoch or FIRST_EPOCH,
            shares=account.spendable_shares,
            version=self.reported_version,
            demand=self._demand,
            is_refusing=self._transfers.is_refusing,
            is_frozen=account.pending_state.frozen is not None or not account.is_trusted,
            promises=self._transfers.promises(),
            credits=self._transfers.credits(now),
        )


def opening_of(config: DomainConfig, own_id: NodeId) -> Opened | None:
    """Return the entry that opens a node's account, or None if it is not a member."""
    openings: list[Opened] = []
    if own_id in config.retired_nodes:
        return None
    for node_id, shares in config.genesis.shares:
        if node_id == own_id:
            openings.append(_opened(config, FIRST_EPOCH, shares))
    openings += [
        _opened(config, joined.epoch, 0) for joined in config.joined if joined.node_id == own_id
    ]
    closing = config.closing_of_newcomer(own_id)
    if closing is not None:
        opened = _opened(config, closing.epoch, 0)
        openings.append(replace(opened, members=closing.members))
    return max(openings, key=lambda opening: opening.epoch, default=None)


def _opened(config: DomainConfig, epoch: Epoch, shares: int) -> Opened:
    return Opened(
        epoch=epoch,
        members=config.members_of(epoch),
        own_shares=shares,
        version=config.version,
        genesis_digest=config.genesis.digest,
    )
