"""Keeps automation from raising a budget that someone has lowered.

During an incident, an operator may lower a power budget by hand. A job that regularly applies the
site file, or reconciles a rack, would raise it again at its next run. Such commands therefore read
the budget's history in the operator log first.

A *cut* is a budget that was lowered by hand. Each budget record has an origin: `Origin.HAND`, or
`Origin.FILE` if automation wrote it. `Origin.UNDO` marks the end of a cut. While a cut is in force,
its value is a *ceiling* for automation.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from cluster.identity.chains import OperatorIdentity
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import SignedRecord
from cluster.power.declarations import declaration_of
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.commands import BudgetSet, GenesisCommand, power_command_of
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Origin, fallback_history
from cluster.power.units import WATTS_MAX, PowerDomainId

_Declared = dict[PowerDomainId, tuple[int, int | None]]
"""The budget and peak that were declared for each domain, and that no record has set yet."""


class _Record(NamedTuple):
    budget_watts: int
    limit_watts: int
    """The bound on the caps: the peak, or else the budget."""
    origin: Origin


class _Cut(NamedTuple):
    """The state of one value after its history."""

    ceiling_watts: int = WATTS_MAX
    """The most that automation may set; `WATTS_MAX` without a cut."""
    before_watts: int = 0
    """The value before the cut; 0 if none is in force."""
    last_watts: int = 0
    """The latest value."""


class _Cuts(NamedTuple):
    declared: _Declared
    by_domain: dict[PowerDomainId, _Cut]


def within_cut(
    watts: int,
    peak_watts: int | None,
    *,
    config: DomainConfig,
    log: OperatorLog,
    signer: OperatorIdentity | None,
) -> tuple[int, int | None]:
    """Return the budget and peak, lowered to those of a cut that is still in force.

    A cut lasts until someone restores the earlier value, or applies a site file with `--undo-cuts`.
    The signer's own records are no cuts if its key is restricted; an admin key may be shared with a
    person. Nor is a budget that was declared just before, as `esnode power site apply` does.
    """
    own_key_ids = {
        operator_id
        for operator_id, operator in log.operators.items()
        if signer is not None and operator.name == signer.name  # also the keys that it replaced
        if operator.permissions.is_restricted
    }
    history = _histories(log.records, own_key_ids, {})[config.domain_id]
    budget_cut = _cut((record.budget_watts, record.origin) for record in history)
    limit_cut = _cut((record.limit_watts, record.origin) for record in history)
    budget = min(watts, budget_cut.ceiling_watts)
    limit = min(peak_watts or watts, limit_cut.ceiling_watts)
    if not config.version.is_unanimous:  # the order of the branches says nothing
        budget = min(budget, config.budget_watts)
        limit = min(limit, config.limit_watts)
    return budget, limit if limit > budget else None


def budgets_before_cuts(log: OperatorLog) -> Mapping[PowerDomainId, int]:
    """Return the earlier budget of each domain whose cut is still in force."""
    cuts = _cuts_of(log).by_domain
    return {domain_id: cut.before_watts for domain_id, cut in cuts.items() if cut.before_watts}


def _read_cuts(state: _Cuts, records: Iterable[SignedRecord]) -> _Cuts:
    """Return the state after further records."""
    declared = dict(state.declared)
    cuts = dict(state.by_domain)
    for domain_id, history in _histories(records, (), declared).items():
        earlier = cuts.get(domain_id, _Cut())
        budgets = ((record.budget_watts, record.origin) for record in history)
        cuts[domain_id] = _cut(budgets, earlier.last_watts, earlier.before_watts)
    return _Cuts(declared, cuts)


_cuts_of = cached_per_log(
    lambda log: _read_cuts(_Cuts({}, {}), log.records),
    lambda state, log: _read_cuts(state, log.records[-1:]),
)


def cut_advice(config: DomainConfig, watts: int, peak_watts: int | None) -> str:
    """Say that a cut stays in force, and how to end it."""
    peak = "" if peak_watts is None else f" --peak {peak_watts}"
    return (
        f"the budget or peak of {config.domain_id} was lowered, and is not raised automatically. "
        f"To raise it, run `esnode power budget set {domain_argument(config.domain_id)} "
        f"{watts}{peak}`"
    )


def fallback_ceiling(config: DomainConfig, log: OperatorLog) -> int:
    """Return the watts to which a domain's fallback was lowered by hand; else `WATTS_MAX`."""
    history = []
    for watts, origin in fallback_history(log.records, config.domain_id):
        if origin is Origin.UNDO:
            history.append((watts, Origin.FILE))
        history.append((watts, origin))
    cut = _cut(history)
    if config.fallback and config.fallback.caps_watts != cut.last_watts:
        return config.fallback.caps_watts  # lowered on another branch
    return cut.ceiling_watts


def _cut(history: Iterable[tuple[int, Origin]], previous: int = 0, before_cut: int = 0) -> _Cut:
    """Follow a value's history. `previous` and `before_cut` continue an earlier result."""
    ceiling = WATTS_MAX
    for watts, origin in history:
        if origin is Origin.UNDO:
            if watts == previous:  # otherwise a concurrent cut came first
                ceiling = WATTS_MAX
                before_cut = 0
            continue
        if origin is Origin.HAND:
            before_cut = max(before_cut, previous)
            if watts < before_cut:
                ceiling = watts
            else:  # restored to the value before the cut, or above
                ceiling = WATTS_MAX
                before_cut = 0
        previous = watts
    return _Cut(ceiling, before_cut, previous)


def _histories(
    records: Iterable[SignedRecord], own_key_ids: Container[bytes], declared: _Declared
) -> dict[PowerDomainId, list[_Record]]:
    """List each domain's budgets in log order, with their origin, and update `declared`.

    A budget has the origin `FILE` if a declaration announced exactly its values, or if one of
    `own_key_ids` signed it. Any other budget has the origin `HAND`. A declaration that ends a cut
    adds an entry with the origin `UNDO`.
    """
    histories: dict[PowerDomainId, list[_Record]] = defaultdict(list)
    for signed in records:
        declaration = declaration_of(signed)
        if declaration and declaration.ends_cut:
            ending = _Record(declaration.budget_watts, declaration.limit_watts, Origin.UNDO)
            histories[declaration.domain_id].append(ending)
        elif declaration:
            declared[declaration.domain_id] = declaration.budget_watts, declaration.peak_watts
        command = power_command_of(signed)
        if isinstance(command, GenesisCommand | BudgetSet) and command.budget_watts != WATTS_MAX:
            watts = command.budget_watts
            peak = command.peak_watts if isinstance(command, BudgetSet) else None
            is_planned = declared.pop(command.domain_id, None) == (watts, peak)
            is_own = is_planned or signed.record.signed_by in own_key_ids
            origin = Origin.FILE if is_own else Origin.HAND
            histories[command.domain_id].append(_Record(watts, peak or watts, origin))
    return histories
