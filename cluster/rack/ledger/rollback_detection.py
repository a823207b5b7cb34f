"""Detects a rolled-back ledger by comparing it with peers' records.

Recipients persist the last transfer sequence from each sender. A sequence above any written locally
means that this ledger is an old copy or that the peer is lying.

1. A restarted node queries all members, and neither transfers shares nor raises its cap until the
  live ones respond. The timeout starts at first contact, so an isolated node, which cannot learn of
  a rollback, keeps its enforced cap. Members seen later are queried then.
2. A peer testifies only about its own ledger, under its own signature. One claim from a peer that
  has not yet confirmed this incarnation suspends spending, because the lost transfers may all have
  gone to that peer and be in use there. The hold is not persisted: it ends when the peer retracts
  or is retired, so a liar does no lasting harm.
3. A peer that confirms and later claims more contradicts itself, since later transfers are in local
  memory. It is reported and excluded from transfers, and lowers no cap. Only if gossip finds that
  memory and disk were rolled back together (`restart`) are all peers queried again under rule 2.
4. Two claims under rule 2 quarantine the ledger permanently.
"""

from collections.abc import Callable, Iterable, Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.rack.ledger.account import Account
from cluster.rack.ledger.messages import RollbackQuery, RollbackResponse
from cluster.rack.rows import AccountReport, Credit

ASK_SECONDS = 0.25
ASK_SECONDS_MIN = 1.0
"""Long enough for every live member to send a report, and so be waited for."""
ASK_SECONDS_MAX = 3.0
DOUBTFUL_ASK_SECONDS = 1.0
WITNESSES = 2
_HOLD = "witness"


class RollbackDetector:
    """Runs the local rollback check and answers those of peers."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._began_seconds: float | None = None
        """Start of the current check; None if none is running."""
        self._met_seconds: float | None = None
        """Time of first contact with a peer."""
        self._due_seconds = 0.0
        self._live_peers: dict[NodeId, None] = {}
        self._confirmed: dict[NodeId, None] = {}
        self._is_fresh = False
        """True if no earlier incarnation wrote in this epoch, so nothing needs confirming."""
        self._was_frozen = False
        """Whether the account was already frozen when the check started."""
        self._claims: dict[NodeId, str] = {}
        self._distrusted: dict[NodeId, None] = {}
        self._gone: tuple[NodeId, ...] = ()
        self._incarnations: dict[NodeId, int] = {}

    def start(self, now: float) -> None:
        """Start a check if the account predates this incarnation."""
        if self._account.state.is_open:
            self.restart(now)

    def opened(self, now: float) -> None:
        """Check a newly opened account, unless this is the first incarnation."""
        if self._account.state.incarnation > 1:
            self.restart(now)
        else:
            self._is_fresh = True

    def switched(self, now: float) -> None:
        """Reset for a new epoch, skipping the check if this incarnation froze the account.

        Otherwise a lost incarnation may already have been active in the new epoch.
        """
        was_frozen = self._was_frozen
        self._claims.clear()
        self._evaluate()
        self.restart(now)
        if not was_frozen:
            self._is_fresh = True
            self._began_seconds = None

    def restart(self, now: float) -> None:
        """Discard all confirmations and query every member."""
        self._is_fresh = False
        self._was_frozen = self._account.pending_state.frozen is not None
        self._confirmed.clear()
        self._distrusted.clear()
        self._live_peers.clear()
        self._began_seconds = self._due_seconds = now
        self._met_seconds = None

    @property
    def is_asking(self) -> bool:
        """Whether the check is still waiting for responses."""
        return self._began_seconds is not None

    @property
    def deadline(self) -> float | None:
        """When to resend queries."""
        account = self._account
        is_written = account.pending_state.incarnation == account.state.incarnation
        is_wanted = self.is_asking or self.claims or self._late()
        if account.pending_state.quarantine or not is_written or not is_wanted:
            return None
        return self._due_seconds

    def advance(self, row: Callable[[], AccountReport], now: float) -> None:
        """Resend due queries, and stop waiting for unreachable members."""
        account = self._account
        missing = self._missing() if self.is_asking else ()
        if self.is_asking and (not missing or self._has_waited(missing, now)):
            self._began_seconds = None
        due = self.deadline
        if due is None or now < due:
            return
        asked = missing if self.is_asking else tuple(dict.fromkeys((*self.claims, *self._late())))
        wait_seconds = ASK_SECONDS if self.is_asking else DOUBTFUL_ASK_SECONDS
        self._due_seconds = now + wait_seconds
        account.send(asked, RollbackQuery(life=account.state.incarnation, row=row()))

    def _has_waited(self, missing: tuple[NodeId, ...], now: float) -> bool:
        """Whether no further responses can be expected."""
        if self._met_seconds is None and self._live_peers:
            self._met_seconds = now
        if self._met_seconds is None:
            return False
        waited_seconds = now - self._met_seconds
        is_anybody_coming = waited_seconds < ASK_SECONDS_MIN or any(
            node_id in self._live_peers for node_id in missing
        )
        return not is_anybody_coming or waited_seconds >= ASK_SECONDS_MAX

    def _late(self) -> tuple[NodeId, ...]:
        """Return peers seen since the restart that have not yet confirmed."""
        if self._is_fresh or self._account.state.incarnation <= 1:
            return ()
        return tuple(
            node_id
            for node_id in self._missing()
            if node_id in self._live_peers and node_id not in self._distrusted
        )

    def _missing(self) -> tuple[NodeId, ...]:
        state = self._account.state
        confirmed = self._confirmed
        gone = self._gone
        if len(confirmed) + 1 == len(state.members):
            return ()  # only members can confirm, so all have
        return tuple(
            node_id
            for node_id in state.members
            if node_id not in confirmed and node_id not in gone and node_id != state.node_id
        )

    def handle_report(self, row: AccountReport) -> None:
        """Record that a peer is live, and check its reported credits from this node."""
        account = self._account
        self._live_peers[row.node_id] = None
        self._incarnations[row.node_id] = max(
            row.incarnation, self._incarnations.get(row.node_id, 0)
        )
        if row.epoch != account.state.epoch:
            return
        for credit in row.credits:
            if credit.donor == account.state.node_id:
                self.check_credit(row.node_id, credit.sequence)

    def handle_query(self, asker: NodeId, asked: RollbackQuery, row: AccountReport) -> None:
        """Reply with the requester's last credited transfer and highest known incarnation."""
        account = self._account
        state = account.state
        if state.epoch is None or asker not in state.members:
            return
        number = 0 if account.is_deaf else account.pending_state.last_in.get(asker, 0)
        number = max(number, state.last_in.get(asker, 0))
        report = replace(row, credits=(Credit(giver=asker, sequence=number),))
        known_incarnation = self._incarnations.get(asker, 0)
        recalled = RollbackResponse(
            epoch=state.epoch,
            life=asked.life,
            known_life=known_incarnation,
            sequence=number,
            row=report,
        )
        account.send((asker,), recalled)

    def handle_response(self, witness: NodeId, recalled: RollbackResponse) -> None:
        """Treat a response as a confirmation or as evidence of rollback."""
        account = self._account
        state = account.state
        if witness not in state.members or recalled.incarnation != state.incarnation:
            return
        if recalled.known_incarnation > state.incarnation:
            self._claim(
                witness, f"incarnation {recalled.known_incarnation} (local: {recalled.incarnation})"
            )
        elif self._has_lost_history(recalled):
            number = recalled.epoch.number
            self._claim(witness, f"this node's consent to epoch {number} (not recorded locally)")
        elif recalled.epoch != state.epoch or account.is_deaf:
            self._confirmed[witness] = None  # sequences of different epochs are not comparable
        elif recalled.sequence <= account.pending_state.out_sequences.get(witness, 0):
            self._confirmed[witness] = None
            if self._claims.pop(witness, None) is not None:
                self._evaluate()
        else:
            self.check_credit(witness, recalled.sequence)

    def _has_lost_history(self, recalled: RollbackResponse) -> bool:
        """Whether a peer's later epoch implies that local history was lost.

        Closing needs every survivor's statement. A frozen node one epoch behind is merely late,
        unless the peer has credited a transfer from it in the new epoch.
        """
        state = self._account.state
        # While the switch is being written, only the durable state is still frozen.
        own = state.epoch
        frozen = self._account.pending_state.frozen or state.frozen
        ahead = 0 if own is None else recalled.epoch.number - own.number
        return ahead > 1 or (ahead == 1 and (frozen is None or recalled.sequence > 0))

    def check_credit(self, witness: NodeId, sequence: int) -> None:
        """Check the last sequence that a peer credited from this node."""
        account = self._account
        known = account.pending_state.out_sequences.get(witness, 0)
        if sequence > known and witness in account.state.members and not account.is_deaf:
            self._claim(
                witness, f"transfer {sequence} from this node (last recorded locally: {known})"
            )

    def handle_gap(self, giver: NodeId, sequence: int) -> None:
        """Handle a grant that skips a sequence, implying a receipt missing from this ledger."""
        last = self._account.pending_state.last_in.get(giver, 0)
        self._claim(giver, f"a receipt for transfer {sequence - 1} (last recorded locally: {last})")

    def _claim(self, witness: NodeId, what: str) -> None:
        account = self._account
        if witness in self._distrusted:
            return
        if self._is_fresh or witness in self._confirmed:
            self._distrusted[witness] = None
            account.alarm(
                f"{account.state.domain_id}: {witness.short} claims to have seen {what}, which is "
                "impossible in this incarnation; transfers with that node are suspended; retire "
                "it if its ledger is an old copy or it is compromised"
            )
            return
        self._claims.setdefault(witness, what)
        self._evaluate()

    def trusts(self, node_id: NodeId) -> bool:
        """Whether transfers with this peer are allowed."""
        return node_id not in self._distrusted

    def retire(self, gone: Iterable[NodeId]) -> None:
        """Disregard the claims of retired nodes."""
        gone = tuple(gone)
        if gone != self._gone:
            self._gone = gone
            self._evaluate()

    @property
    def claims(self) -> Mapping[NodeId, str]:
        """Evidence of a local rollback, by peer."""
        return {
            node_id: what for node_id, what in self._claims.items() if node_id not in self._gone
        }

    def _evaluate(self) -> None:
        account = self._account
        claims = self.claims
        names = " and ".join(sorted(node_id.short for node_id in claims))
        if not claims:
            account.release(_HOLD)
        elif len(claims) < WITNESSES:
            what = next(iter(claims.values()))
            account.hold(
                _HOLD,
                f"{names} has seen {what}: either this ledger is an old copy or {names} is "
                "faulty; retire the node that is wrong",
            )
        else:
            account.quarantine(f"{names} have records missing from this ledger: it is an old copy")
