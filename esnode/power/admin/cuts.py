"""Keeps automation from raising a budget that someone has lowered."""

from collections.abc import Iterable, Iterator

from cluster.identity.chains import OperatorIdentity
from cluster.identity.operator_log import OperatorLog
from cluster.rack.declarations import declaration_of
from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger.commands import BudgetSet, GenesisCommand, power_command_of
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.units import WATTS_MAX


def within_cut(
    watts: int,
    peak_watts: int | None,
    *,
    config: DomainConfig,
    log: OperatorLog,
    signer: OperatorIdentity | None,
) -> tuple[int, int | None]:
    """Return the budget and peak, lowered to those of a cut that is still in force.

    A cut lasts until someone restores the earlier value. The signer's own records are no cuts if
    its key is restricted; an admin key may be shared with a person. Nor is a budget that was
    declared just before, as `esnode power site apply` does.
    """
    history = list(_history(config, log, signer))
    budget = min(watts, _ceiling((budget, is_own) for budget, _, is_own in history))
    limit = min(peak_watts or watts, _ceiling((limit, is_own) for _, limit, is_own in history))
    if not config.version.is_unanimous:  # the order of the branches says nothing
        budget, limit = min(budget, config.budget_watts), min(limit, config.limit_watts)
    return budget, limit if limit > budget else None


def cut_advice(config: DomainConfig, watts: int, peak_watts: int | None) -> str:
    """Say that a cut was kept, and how to end it."""
    peak = "" if peak_watts is None else f" --peak {peak_watts}"
    return (
        f"the budget or peak of {config.domain_id} was lowered, and is not raised automatically. "
        f"To raise it, run `esnode power budget set {domain_argument(config.domain_id)} "
        f"{watts}{peak}`"
    )


def _ceiling(history: Iterable[tuple[int, bool]]) -> int:
    ceiling, previous, before_cut = WATTS_MAX, 0, 0
    for watts, is_own in history:
        if not is_own:
            before_cut = max(before_cut, previous)
            ceiling, before_cut = (watts, before_cut) if watts < before_cut else (WATTS_MAX, 0)
        previous = watts
    return ceiling


def _history(
    config: DomainConfig, log: OperatorLog, signer: OperatorIdentity | None
) -> Iterator[tuple[int, int, bool]]:
    """Yield each budget, the limit on its caps, and whether the signer set or a file planned it."""
    own = {
        operator_id
        for operator_id, operator in log.operators.items()
        if signer is not None and operator.name == signer.name  # also the keys that it replaced
        if operator.permissions.is_restricted
    }
    declared = None
    for signed in log.records:
        if (one := declaration_of(signed)) and one.domain_id == config.domain_id:
            declared = one.budget_watts, one.peak_watts
        if (command := power_command_of(signed)) is None:
            continue
        if command.domain_id != config.domain_id:
            continue
        if isinstance(command, GenesisCommand | BudgetSet) and command.budget_watts != WATTS_MAX:
            peak = command.peak_watts if isinstance(command, BudgetSet) else None
            is_own = signed.record.signed_by in own or declared == (command.budget_watts, peak)
            declared = None
            yield command.budget_watts, peak or command.budget_watts, is_own
