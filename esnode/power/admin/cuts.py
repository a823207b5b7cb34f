"""Keeps automation from raising a budget that someone has lowered."""

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping

from cluster.identity.chains import OperatorIdentity
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import SignedRecord
from cluster.rack.declarations import declaration_of
from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger._fallback import Origin, fallback_history
from cluster.rack.ledger.commands import BudgetSet, GenesisCommand, power_command_of
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.units import WATTS_MAX, PowerDomainId

_Declared = dict[PowerDomainId, tuple[int, int | None]]
_Cuts = tuple[_Declared, dict[PowerDomainId, tuple[int, int]]]
"""The unused declarations, and each domain's last budget with the one before its cut."""


def within_cut(
    watts: int,
    peak_watts: int | None,
    *,
    config: DomainConfig,
    log: OperatorLog,
    signer: OperatorIdentity | None,
) -> tuple[int, int | None]:
    """Return the budget and peak, lowered to those of a cut that is still in force.

    A cut lasts until someone restores the earlier value, or applies a site file with
    `--undo-cuts`. The signer's own records are no cuts if
    its key is restricted; an admin key may be shared with a person. Nor is a budget that was
    declared just before, as `esnode power site apply` does.
    """
    own = {
        operator_id
        for operator_id, operator in log.operators.items()
        if signer is not None and operator.name == signer.name  # also the keys that it replaced
        if operator.permissions.is_restricted
    }
    history = _histories(log.records, own, {})[config.domain_id]
    budget = min(watts, _cut((budget, origin) for budget, _, origin in history)[0])
    limit = min(peak_watts or watts, _cut((limit, origin) for _, limit, origin in history)[0])
    if not config.version.is_unanimous:  # the order of the branches says nothing
        budget = min(budget, config.budget_watts)
        limit = min(limit, config.limit_watts)
    return budget, limit if limit > budget else None


def budgets_before_cuts(log: OperatorLog) -> Mapping[PowerDomainId, int]:
    """Return the earlier budget of each domain whose cut is still in force."""
    return {domain_id: watts for domain_id, (_, watts) in _cuts_of(log)[1].items() if watts}


def _read_cuts(state: _Cuts, records: Iterable[SignedRecord]) -> _Cuts:
    declared = dict(state[0])
    cuts = dict(state[1])
    for key, history in _histories(records, (), declared).items():
        budgets = ((budget, origin) for budget, _, origin in history)
        _, before_cut, last = _cut(budgets, *cuts.get(key, (0, 0)))
        cuts[key] = last, before_cut
    return declared, cuts


_cuts_of = cached_per_log(
    lambda log: _read_cuts(({}, {}), log.records),
    lambda state, log: _read_cuts(state, log.records[-1:]),
)


def cut_advice(config: DomainConfig, watts: int, peak_watts: int | None) -> str:
    """Say that a cut was kept, and how to end it."""
    peak = "" if peak_watts is None else f" --peak {peak_watts}"
    return (
        f"the budget or peak of {config.domain_id} was lowered, and is not raised automatically. "
        f"To raise it, run `esnode power budget set {domain_argument(config.domain_id)} "
        f"{watts}{peak}`"
    )


def _fallback_ceiling(config: DomainConfig, log: OperatorLog) -> int:
    """Return the watts to which a domain's fallback was lowered by hand; else `WATTS_MAX`."""
    history = []
    for watts, origin in fallback_history(log.records, config.domain_id):
        if origin is Origin.UNDO:
            history.append((watts, Origin.FILE))
        history.append((watts, origin))
    ceiling, _, last = _cut(history)
    if config.fallback and config.fallback.watts != last:  # lowered on another branch
        return config.fallback.watts
    return ceiling


def _cut(
    history: Iterable[tuple[int, Origin]], previous: int = 0, before_cut: int = 0
) -> tuple[int, int, int]:
    """Return the ceiling that a cut sets, the value before it (0 without one), and the last."""
    ceiling = WATTS_MAX
    for watts, origin in history:
        if origin is Origin.UNDO:
            if watts == previous:  # otherwise a concurrent cut came first
                ceiling = WATTS_MAX
                before_cut = 0
            continue
        if origin is Origin.HAND:
            before_cut = max(before_cut, previous)
            ceiling, before_cut = (watts, before_cut) if watts < before_cut else (WATTS_MAX, 0)
        previous = watts
    return ceiling, before_cut, previous


def _histories(
    records: Iterable[SignedRecord], own: Container[bytes], declared: _Declared
) -> dict[PowerDomainId, list[tuple[int, int, Origin]]]:
    """List each budget, the limit on its caps, and its origin. The signer counts as a file."""
    histories: dict[PowerDomainId, list[tuple[int, int, Origin]]] = defaultdict(list)
    for signed in records:
        declaration = declaration_of(signed)
        if declaration and declaration.ends_cut:
            ending = declaration.budget_watts, declaration.limit_watts, Origin.UNDO
            histories[declaration.domain_id].append(ending)
        elif declaration:
            declared[declaration.domain_id] = declaration.budget_watts, declaration.peak_watts
        command = power_command_of(signed)
        if isinstance(command, GenesisCommand | BudgetSet) and command.budget_watts != WATTS_MAX:
            watts = command.budget_watts
            peak = command.peak_watts if isinstance(command, BudgetSet) else None
            is_planned = declared.pop(command.domain_id, None) == (watts, peak)
            is_own = is_planned or signed.record.signed_by in own
            origin = Origin.FILE if is_own else Origin.HAND
            histories[command.domain_id].append((watts, peak or watts, origin))
    return histories
