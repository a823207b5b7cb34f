"""Detects that this node's ledger was rolled back, by comparing it with the peers' records.

The nodes of a rack divide its power budget into *shares*. Each records its balance, and every
transfer to or from a peer, in a *ledger* on its own disk. Its cap is at most its fixed *floor* plus
what its shares are worth.

A restored backup or a resumed snapshot brings back shares that this node has since given away.
Spending them again would exceed the budget. The old ledger looks valid, so only peers can tell:
each persists the sequence number of the last transfer that it credited from this node, and
remembers the highest incarnation that it has seen.

Terms:

- The account has two states. `account.state` is *durable*: it is on disk. `account.pending_state`
  also includes the entries that are still being written. A peer's evidence is compared with the
  pending state, because an entry that is being written was not lost.
- In both, `out_sequences` has the sequence number of the last transfer to each peer, and `last_in`
  that of the last transfer from each peer. A donor *debits* a transfer and sends a *grant*; the
  recipient *credits* it and sends a *receipt*.
- An *account report* is the summary of its account that a node sends to its peers. Parameters and
  message fields call it `row`.
- An *incarnation* is one run of the agent. Its number is persisted in the ledger.
- An *epoch* is a period in which no member leaves. To close it, each member *freezes* its account
  and signs a *closing statement*; the *switch* then opens the next epoch.
- A *check* queries all members, and waits for their responses. Meanwhile the node starts no
  transfer, signs no closing statement and raises no cap (`Ledger` and its caller see to that).
- A peer *confirms* the ledger by responding with nothing that the ledger lacks.
- A *claim* is a peer's statement that it has seen something that the ledger lacks: a transfer, a
  receipt, an incarnation or an epoch. Either the ledger is an old copy, or the peer is wrong.
- A *hold* and a *quarantine* both lower the cap to the floor. A hold is in memory and can end. A
  quarantine is persisted and permanent.

Invariant: the node spends no shares while a peer disputes a part of the ledger that this
incarnation cannot vouch for, and no single peer can destroy the ledger. This is not a proof against
rollbacks, because the only peer with the evidence may be unreachable.

1. A restarted node runs a check. Its timeout starts at the first contact with a peer, so an
   isolated node, which cannot learn of a rollback, keeps its enforced cap. Members that appear
   after the check are queried then.
2. A peer reports only on its own ledger, under its own signature. One claim from a peer that has
   not confirmed puts the account on hold, because the lost transfers may all have gone to that peer
   and be in use there. The hold ends when the peer retracts the claim or is retired, or with the
   epoch, so a faulty peer does no lasting harm.
3. A peer that confirms and later makes a claim contradicts itself, because this process remembers
   every transfer since. That peer is reported and excluded from transfers, and no cap falls. The
   same holds for any claim in an epoch whose whole history this process has seen.
4. Claims from two peers under rule 2 quarantine the ledger.
5. A switch discards all confirmations and exclusions. So does `restart`, when gossip finds that
   memory and disk were rolled back together; rule 2 then applies again.
"""

from collections.abc import Callable, Iterable, Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.account import Account
from cluster.power.ledger.messages import RollbackQuery, RollbackResponse
from cluster.power.rows import AccountReport, Credit

QUERY_INTERVAL_SECONDS = 0.25
"""The interval between queries during a check."""
CHECK_SECONDS_MIN = 1.0
"""Long enough for every live member to send a report, and so be waited for."""
CHECK_SECONDS_MAX = 3.0
"""The longest wait for a member that is live, but does not confirm."""
FOLLOW_UP_INTERVAL_SECONDS = 1.0
"""The interval between queries after the check, to peers that made a claim or appeared late."""
QUARANTINE_CLAIM_COUNT = 2
"""How many peers must make a claim before the ledger is quarantined."""
_ROLLBACK_HOLD_KEY = "witness"
"""The key under which this module's hold is stored in `account.holds`, apart from the holds of
other modules. The text only has to be unique; it refers to the peer that has witnessed the
rollback.
"""


class RollbackDetector:
    """Runs the local rollback check, and answers the queries of peers.

    `restart` begins a check, and `advance` sends its queries and ends it. Evidence can arrive at
    any time, in a response, an account report, a receipt or a grant. All of it goes to
    `_record_claim`, and `_apply_claims` then holds, releases or quarantines the account.
    """

    def __init__(self, account: Account) -> None:
        self._account = account
        self._check_started_seconds: float | None = None
        """Start of the current check; None if none is running."""
        self._first_contact_seconds: float | None = None
        """Time of first contact with a peer."""
        self._next_query_seconds = 0.0
        """When the next queries are due."""
        self._live_peers: dict[NodeId, None] = {}
        """Peers whose account report has arrived since the last check began."""
        self._confirmed: dict[NodeId, None] = {}
        """The peers that have confirmed the ledger. Dictionaries serve as ordered sets here."""
        self._is_history_complete = False
        """True if no earlier incarnation wrote in this epoch, so nothing needs confirming."""
        self._was_frozen = False
        """Whether the account was already frozen for epoch closing when the check started."""
        self._claims: dict[NodeId, str] = {}
        """What each disputing peer has seen, as text for the alarm."""
        self._distrusted: dict[NodeId, None] = {}
        """Peers that made an impossible claim (rule 3)."""
        self._retired: tuple[NodeId, ...] = ()
        """The members that an operator has retired."""
        self._peer_incarnations: dict[NodeId, int] = {}
        """The highest incarnation seen of each peer, with which its queries are answered."""

    def start(self, now: float) -> None:
        """Start a check if the account predates this incarnation."""
        if self._account.state.is_open:
            self.restart(now)

    def handle_account_opened(self, now: float) -> None:
        """Check a newly opened account, unless this is the first incarnation.

        An earlier incarnation may have opened the account too, in a part of the log that was lost.
        """
        if self._account.state.incarnation > 1:
            self.restart(now)
        else:
            self._is_history_complete = True

    def handle_epoch_switched(self, now: float) -> None:
        """Reset for a new epoch, and check again unless this incarnation froze the account.

        An account that was found frozen may be a copy from before a switch, and a lost incarnation
        may already have transferred shares in the new epoch.
        """
        was_frozen = self._was_frozen
        self._claims.clear()
        self._apply_claims()
        self.restart(now)
        if not was_frozen:
            self._is_history_complete = True
            self._check_started_seconds = None

    def restart(self, now: float) -> None:
        """Discard all confirmations and query every member."""
        self._is_history_complete = False
        self._was_frozen = self._account.pending_state.frozen is not None
        self._confirmed.clear()
        self._distrusted.clear()
        self._live_peers.clear()
        self._check_started_seconds = self._next_query_seconds = now
        self._first_contact_seconds = None

    @property
    def is_checking(self) -> bool:
        """Whether the check is still waiting for responses."""
        return self._check_started_seconds is not None

    @property
    def deadline(self) -> float | None:
        """When queries are next due; None if there is no peer to query."""
        account = self._account
        if account.pending_state.quarantine:
            return None
        if account.pending_state.incarnation != account.state.incarnation:
            return None  # no message may name an incarnation before it is durable
        if self.is_checking or self.claims or self._late_peers():
            return self._next_query_seconds
        return None

    def advance(self, make_report: Callable[[], AccountReport], now: float) -> None:
        """Resend due queries, and stop waiting for unreachable members."""
        account = self._account
        unconfirmed = self._unconfirmed_peers() if self.is_checking else ()
        if self.is_checking and (not unconfirmed or self._is_wait_over(unconfirmed, now)):
            self._check_started_seconds = None
        due = self.deadline
        if due is None or now < due:
            return
        if self.is_checking:
            recipients = unconfirmed
            self._next_query_seconds = now + QUERY_INTERVAL_SECONDS
        else:
            # Repeating the query lets a peer retract its claim, which ends the hold.
            recipients = tuple(dict.fromkeys((*self.claims, *self._late_peers())))
            self._next_query_seconds = now + FOLLOW_UP_INTERVAL_SECONDS
        account.send(
            recipients, RollbackQuery(incarnation=account.state.incarnation, row=make_report())
        )

    def _is_wait_over(self, unconfirmed: tuple[NodeId, ...], now: float) -> bool:
        """Whether no further responses can be expected. Also notes the time of first contact."""
        if self._first_contact_seconds is None and self._live_peers:
            self._first_contact_seconds = now
        if self._first_contact_seconds is None:
            return False  # an isolated node has learned nothing by waiting (rule 1)
        waited_seconds = now - self._first_contact_seconds
        if waited_seconds >= CHECK_SECONDS_MAX:
            return True
        if waited_seconds < CHECK_SECONDS_MIN:
            return False
        return not any(node_id in self._live_peers for node_id in unconfirmed)

    def _late_peers(self) -> tuple[NodeId, ...]:
        """Return peers seen since the restart that have not yet confirmed."""
        if self._is_history_complete or self._account.state.incarnation <= 1:
            return ()
        return tuple(
            node_id
            for node_id in self._unconfirmed_peers()
            if node_id in self._live_peers and node_id not in self._distrusted
        )

    def _unconfirmed_peers(self) -> tuple[NodeId, ...]:
        """Return the other members that have neither confirmed nor been retired."""
        state = self._account.state
        confirmed = self._confirmed
        retired = self._retired
        if len(confirmed) + 1 == len(state.members):
            return ()  # only members can confirm, so all have
        return tuple(
            node_id
            for node_id in state.members
            if node_id not in confirmed and node_id not in retired and node_id != state.node_id
        )

    def handle_report(self, row: AccountReport) -> None:
        """Record that a peer is live, and check its reported credits from this node."""
        account = self._account
        self._live_peers[row.node_id] = None
        self._peer_incarnations[row.node_id] = max(
            row.incarnation, self._peer_incarnations.get(row.node_id, 0)
        )
        if row.epoch != account.state.epoch:
            return
        for credit in row.credits:
            if credit.donor == account.state.node_id:
                self.check_credit(row.node_id, credit.sequence)

    def handle_query(self, requester: NodeId, query: RollbackQuery, row: AccountReport) -> None:
        """Reply with the requester's last credited transfer and highest known incarnation.

        `row` is this node's own account report, which the response carries.
        """
        account = self._account
        state = account.state
        if state.epoch is None or requester not in state.members:
            return
        # A credit that is still being written counts too, unless the account is frozen or its
        # pending state already belongs to the next epoch.
        sequence = (
            0 if account.is_frozen_or_switching else account.pending_state.last_in.get(requester, 0)
        )
        sequence = max(sequence, state.last_in.get(requester, 0))
        report = replace(row, credits=(Credit(donor=requester, sequence=sequence),))
        known_incarnation = self._peer_incarnations.get(requester, 0)
        response = RollbackResponse(
            epoch=state.epoch,
            incarnation=query.incarnation,
            known_incarnation=known_incarnation,
            sequence=sequence,
            row=report,
        )
        account.send((requester,), response)

    def handle_response(self, peer: NodeId, response: RollbackResponse) -> None:
        """Treat a response as a confirmation or as evidence of rollback."""
        account = self._account
        state = account.state
        if peer not in state.members or response.incarnation != state.incarnation:
            return  # not from a member, or the answer to another incarnation's query
        if response.known_incarnation > state.incarnation:
            self._record_claim(
                peer, f"incarnation {response.known_incarnation} (local: {response.incarnation})"
            )
        elif self._has_lost_history(response):
            number = response.epoch.number
            self._record_claim(
                peer, f"this node's consent to epoch {number} (not recorded locally)"
            )
        elif response.epoch != state.epoch or account.is_frozen_or_switching:
            # The sequences may belong to different epochs, so they cannot be compared. For the same
            # reason, this response does not retract an earlier claim.
            self._confirmed[peer] = None
        elif response.sequence <= account.pending_state.out_sequences.get(peer, 0):
            # The peer has credited no transfer that this ledger lacks. That also retracts its
            # claim.
            self._confirmed[peer] = None
            if self._claims.pop(peer, None) is not None:
                self._apply_claims()
        else:
            self.check_credit(peer, response.sequence)

    def _has_lost_history(self, response: RollbackResponse) -> bool:
        """Whether a peer's later epoch implies that local history was lost.

        An epoch closes only with every survivor's statement, which a node sends only after
        persisting its freeze.
        """
        state = self._account.state
        epochs_behind = 0 if state.epoch is None else response.epoch.number - state.epoch.number
        if epochs_behind != 1:
            return epochs_behind > 1
        # While the switch is being written, only the durable state is still frozen.
        frozen = self._account.pending_state.frozen or state.frozen
        # A frozen node one epoch behind is merely late, unless the peer has already credited a
        # transfer from it in the new epoch.
        return frozen is None or response.sequence > 0

    def check_credit(self, peer: NodeId, sequence: int) -> None:
        """Record a claim if a peer has credited a transfer that this ledger never debited."""
        account = self._account
        known = account.pending_state.out_sequences.get(peer, 0)
        if (
            sequence > known
            and peer in account.state.members
            and not account.is_frozen_or_switching
        ):
            self._record_claim(
                peer, f"transfer {sequence} from this node (last recorded locally: {known})"
            )

    def handle_gap(self, donor: NodeId, sequence: int) -> None:
        """Handle a grant that skips a sequence number.

        A donor starts a transfer only after the receipt for its previous one, so this node must
        have credited a transfer that its ledger lacks.
        """
        last = self._account.pending_state.last_in.get(donor, 0)
        self._record_claim(
            donor, f"a receipt for transfer {sequence - 1} (last recorded locally: {last})"
        )

    def _record_claim(self, peer: NodeId, evidence: str) -> None:
        """Record that a peer has seen something that this ledger lacks."""
        account = self._account
        if peer in self._distrusted:
            return
        if self._is_history_complete or peer in self._confirmed:
            # Rule 3: this process would remember it, so the peer is wrong and no cap needs to fall.
            self._distrusted[peer] = None
            account.alarm(
                f"{account.state.domain_id}: {peer.short} claims to have seen {evidence}, which is "
                "impossible in this incarnation; transfers with that node are suspended; retire "
                "it if its ledger is an old copy or it is compromised"
            )
            return
        self._claims.setdefault(peer, evidence)
        self._apply_claims()

    def trusts(self, node_id: NodeId) -> bool:
        """Whether transfers with this peer are allowed."""
        return node_id not in self._distrusted

    def retire(self, retired: Iterable[NodeId]) -> None:
        """Disregard the claims of retired nodes."""
        retired = tuple(retired)
        if retired != self._retired:
            self._retired = retired
            self._apply_claims()

    @property
    def claims(self) -> Mapping[NodeId, str]:
        """Evidence of a local rollback, by peer."""
        return {
            node_id: evidence
            for node_id, evidence in self._claims.items()
            if node_id not in self._retired
        }

    def _apply_claims(self) -> None:
        """Release, hold or quarantine the account, by the number of peers with a claim."""
        account = self._account
        claims = self.claims
        names = " and ".join(sorted(node_id.short for node_id in claims))
        if not claims:
            account.release(_ROLLBACK_HOLD_KEY)
        elif len(claims) < QUARANTINE_CLAIM_COUNT:
            evidence = next(iter(claims.values()))
            account.hold(
                _ROLLBACK_HOLD_KEY,
                f"{names} has seen {evidence}: either this ledger is an old copy or {names} is "
                "faulty; retire the node that is wrong",
            )
        else:
            account.quarantine(f"{names} have records missing from this ledger: it is an old copy")
