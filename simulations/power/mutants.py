"""Subclasses that each break one ledger rule. The checker must detect every one."""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from math import inf

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.effects import Effect as PowerEffect
from cluster.power.ledger.account import AppendEntry, Effect, SendLedgerMessage
from cluster.power.ledger.ledger import Ledger
from cluster.power.ledger.messages import Grant
from cluster.power.ledger.state import Credited, Debited, LedgerEntry, LedgerSnapshot, LedgerState
from cluster.power.minute_account import Minute, MinuteAccount, Step
from cluster.power.rack_power import RackPower
from cluster.power.units import PowerDomainId
from simulations.power.baselines import FormulaPower, LeasePower
from simulations.power.nested_site import NestedSite
from simulations.power.runs import PEAK_RATIO, MakeSite
from simulations.power.site import Site

REFUND_SECONDS = 5.0
LAZY_SECONDS = 1.0


class EagerLedger(Ledger):
    """Grants shares before the hardware cap is lowered."""

    def set_bound(self, bound_watts: int | None, now: float) -> list[Effect]:
        """Ignore the reported bound and assume 0 W."""
        return super().set_bound(0, now)


class HastyLedger(Ledger):
    """Sends a grant before the debit is on disk."""

    def _run_enabled_steps(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for effect in super()._run_enabled_steps(now):
            if isinstance(effect, AppendEntry) and isinstance(effect.entry, Debited):
                effects.append(self._grant(effect.entry, now))
            effects.append(effect)
        return effects

    def _grant(self, entry: Debited, now: float) -> SendLedgerMessage:
        epoch = self.state.epoch
        row = self.row(now)
        assert epoch is not None
        assert row is not None
        grant = Grant(epoch=epoch, sequence=entry.sequence, shares=entry.shares, row=row)
        return SendLedgerMessage(to=(entry.to,), message=grant, copies=2)


class RefundingLedger(Ledger):
    """Refunds a transfer whose receipt times out."""

    _sent_seconds: dict[tuple[NodeId, int], float]

    def _run_enabled_steps(self, now: float) -> list[Effect]:
        account = self._account
        if not hasattr(self, "_sent_seconds"):
            self._sent_seconds = {}
        for to, debt in account.state.outbox.items():
            since = self._sent_seconds.setdefault((to, debt.sequence), now)
            if now - since > REFUND_SECONDS and account.is_idle:
                outbox = {
                    other: transfer
                    for other, transfer in account.pending_state.outbox.items()
                    if other != to
                }
                own_shares = account.pending_state.own_shares + debt.shares
                account.persist(
                    LedgerSnapshot(
                        state=replace(account.pending_state, own_shares=own_shares, outbox=outbox)
                    )
                )
                break
        return super()._run_enabled_steps(now)


class EarlyAckLedger(Ledger):
    """Acknowledges a layout change on receipt, before the cap is lowered."""

    def _run_enabled_steps(self, now: float) -> list[Effect]:
        if self._config is not None:
            self.acknowledged = tuple(self._config.layout.pending)
        return super()._run_enabled_steps(now)


class EagerPower(RackPower):
    """Uses `EagerLedger`."""

    ledger_class: type[Ledger] = EagerLedger

    def _open_ledger(self, state: LedgerState) -> Ledger:
        ledger = super()._open_ledger(state)
        ledger.__class__ = self.ledger_class
        return ledger


class HastyPower(EagerPower):
    """Uses `HastyLedger`."""

    ledger_class = HastyLedger


class EarlyAckPower(EagerPower):
    """Uses `EarlyAckLedger`."""

    ledger_class = EarlyAckLedger


class RefundingPower(EagerPower):
    """Uses `RefundingLedger`."""

    ledger_class = RefundingLedger


class _TrustingPower(RackPower):
    """Counts silent nodes at their allowance instead of their cap."""

    def _begin(self, domain_id: PowerDomainId, now: float) -> None:
        super()._begin(domain_id, now)
        self._domains[domain_id]._started_seconds = inf  # the grace after a start never ends


class _UnparkedPower(RackPower):
    """Runs under its rack's budget before the domains above have admitted it."""

    @property
    def _unlisted_in(self) -> PowerDomainId | None:
        return None if self._rack_domain_id in self._domains else super()._unlisted_in


class _MeterlessPower(RackPower):
    """Takes a missing meter reading for 0 W."""

    def handle_node_draw(
        self, draw_watts: float | None, now: float, *, reserve_watts: int = 0
    ) -> list[PowerEffect]:
        return super().handle_node_draw(draw_watts or 0.0, now, reserve_watts=reserve_watts)


class _ForgetfulAccount(MinuteAccount):
    """Sees only the minute that begins now, in which nothing is owed yet."""

    def _minutes(self, now: float) -> Iterator[Minute]:
        return islice(super()._minutes(now), 1)

    def _since(self, start_seconds: float) -> list[Step]:
        return super()._since(inf)


class _DebtlessPower(RackPower):
    """Never ends or repays a burst, because its accounts forget what the pool has used."""

    def _begin(self, domain_id: PowerDomainId, now: float) -> None:
        super()._begin(domain_id, now)
        self._domains[domain_id].minute = _ForgetfulAccount()


class _AbruptPower(RackPower):
    """Leaves the cap of a burst in force when its agent stops."""

    def prepare_stop(self, now: float) -> list[PowerEffect]:
        return []


@dataclass(slots=True)
class _Late:
    """Transfer sequence numbers that a node has not yet persisted."""

    credited: dict[NodeId, tuple[int, float]]
    last_seconds: float = 0.0


class LazyPower(RackPower):
    """Persists a transfer's sequence number one second after its credit."""

    late: _Late

    def confirm_persisted(
        self, domain_id: PowerDomainId, number: int, now: float
    ) -> list[PowerEffect]:
        """Record the time of each credit."""
        entry = self._in_flight(domain_id)
        if isinstance(entry, Credited):
            self.late.credited[entry.donor] = entry.sequence, now
        self.late.last_seconds = now
        return super().confirm_persisted(domain_id, number, now)

    def _in_flight(self, domain_id: PowerDomainId) -> LedgerEntry | None:
        waiting = self._domains[domain_id].ledger._account._pending_writes
        return waiting[0].entry if waiting else None

    def _settle(self, now: float) -> list[PowerEffect]:
        self.late.last_seconds = now
        return super()._settle(now)

    def _open_ledger(self, state: LedgerState) -> Ledger:
        last_in = dict(state.last_in)
        late = self.late
        for donor, (sequence, at) in late.credited.items():
            if late.last_seconds - at < LAZY_SECONDS and last_in.get(donor) == sequence:
                last_in[donor] = sequence - 1
        late.credited.clear()
        forgetful = replace(state, last_in=last_in)
        ledger = super()._open_ledger(forgetful)
        if forgetful != state:
            ledger._account.persist(LedgerSnapshot(state=forgetful))
        return ledger


def _lazy_site(count: int, seed: int, **options: object) -> Site:
    late: dict[NodeId, _Late] = {}

    def make(**given: object) -> RackPower:
        power = LazyPower(**given)  # type: ignore[arg-type]  # passed on as they come
        own_id = given["own_id"]
        assert isinstance(own_id, NodeId)
        power.late = late.setdefault(own_id, _Late({}))
        return power

    return Site(count, seed, make=make, **options)  # type: ignore[arg-type]  # the same


def _baseline_site(
    make: Callable[..., RackPower], count: int, seed: int, **options: object
) -> Site:
    site = Site(count, seed, make=make, **options)  # type: ignore[arg-type]  # passed on
    site.checker.checks_nodes = False
    return site


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """A deliberate bug and the factory that injects it."""

    name: str
    summary: str
    make: MakeSite


MUTANTS: Mapping[str, Mutant] = {
    mutant.name: mutant
    for mutant in (
        Mutant(
            name="grant-before-lowering",
            summary="the sender grants shares before its cap is lowered",
            make=partial(Site, make=EagerPower),
        ),
        Mutant(
            name="send-before-persist",
            summary="a grant is sent before its debit is persisted",
            make=partial(Site, make=HastyPower),
        ),
        Mutant(
            name="forgetful-duplicate-check",
            summary="a transfer's sequence number is persisted one second after its credit",
            make=_lazy_site,
        ),
        Mutant(
            name="refund-on-time-out",
            summary="the sender refunds a transfer that has no receipt after 5 s",
            make=partial(Site, make=RefundingPower),
        ),
        Mutant(
            name="admit-before-lowering",
            summary="a node acknowledges a slot or margin change before its cap is lowered",
            make=partial(Site, make=EarlyAckPower),
        ),
        Mutant(
            name="trust-silent-nodes",
            summary="under a peak, a silent node counts at its allowance instead of its cap",
            make=partial(Site, make=_TrustingPower, peak_ratio=PEAK_RATIO),
        ),
        Mutant(
            name="lost-meter-reads-zero",
            summary="under a peak, a node without a meter keeps raising its cap",
            make=partial(Site, make=_MeterlessPower, peak_ratio=PEAK_RATIO),
        ),
        Mutant(
            name="account-forgets-debt",
            summary="under a peak, the minute's account forgets what a burst has used",
            make=partial(Site, make=_DebtlessPower, peak_ratio=PEAK_RATIO),
        ),
        Mutant(
            name="stop-keeps-burst",
            summary="under a peak, an agent that stops cleanly leaves the cap of a burst",
            make=partial(Site, make=_AbruptPower, peak_ratio=PEAK_RATIO),
        ),
        Mutant(
            name="run-outside-the-row",
            summary="a node that joined its rack runs before its row and feed admit it",
            make=partial(NestedSite, make=_UnparkedPower),
        ),
        Mutant(
            name="no-boot-gate",
            summary="work runs after a reboot although no cap is set",
            make=partial(Site, ignores_gate=True),
        ),
        Mutant(
            name="formula-on-gossip",
            summary="every node computes its cap from its local gossip view",
            make=partial(_baseline_site, FormulaPower),
        ),
        Mutant(
            name="leader-lease",
            summary="a leader assigns caps as 10 s leases, whose expiry agents must enforce",
            make=partial(_baseline_site, LeasePower),
        ),
    )
}
