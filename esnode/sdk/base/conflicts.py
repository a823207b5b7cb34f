"""Decides whether a planned power command may still be signed after other operators' records.

A command is validated against a snapshot, and signed later, often after a confirmation prompt.
`rebase` inspects the records that reached the operator log in between. It refuses the command if
they could invalidate the plan's checks. A command that only lowers a budget (a *cut*) is never
refused, because it may answer an emergency.
"""

from collections.abc import Iterator

from cluster.base.structs import replace
from cluster.identity.log_history import subject_of
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.power.declarations import divided_domains, leaves_of
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.freeze import FREEZE_KIND
from cluster.power.ledger.commands import (
    RELEASE_EVIDENCE,
    BudgetSet,
    ChangePrepared,
    GenesisCommand,
    PowerCommand,
    RetireCommand,
    power_command_of,
)
from cluster.power.ledger.domain_config import domain_configs_of
from cluster.power.ledger.nesting import rack_of_slot
from cluster.power.units import WATTS_MAX
from esnode.power.site.changes import Budget, budget_of
from esnode.sdk.base.context import PowerContext
from esnode.sdk.base.errors import LOG_CHANGED, LogChanged
from esnode.sdk.base.log import VerifiedLog, log_heads


def rebase(command: PowerCommand, context: PowerContext, log: VerifiedLog) -> PowerCommand | None:
    """Return the command to sign now, or None if another command has cut the budget further.

    `context` is the snapshot of the plan, and `log` the present operator log.

    Raises:
        LogChanged: a newer record conflicts with the command.
    """
    if log_heads(log) == log_heads(context.log):
        return command
    before = context.all_domain_configs.get(command.domain_id)
    present = domain_configs_of(log.log, include_removed=True).get(command.domain_id)
    if isinstance(command, BudgetSet) and before and present:
        wanted = Budget(command.budget_watts, command.peak_watts)
        if wanted.at_most(budget_of(before)) == wanted:  # a cut never fails
            lower = wanted.at_most(budget_of(present))
            if lower != wanted and lower == budget_of(present):
                return None
            return replace(command, budget_watts=lower.watts, peak_watts=lower.peak_watts)
    if before and present and present.fallback:  # a plan signs its own fallback first
        before = replace(before, fallback=present.fallback)
    known = {signed.hash for signed in context.log.log.records}
    new = (signed for signed in log.log.records if signed.hash not in known)
    if present != before or any(_conflicts(command, signed, log) for signed in new):
        raise LogChanged(LOG_CHANGED)
    return command


def _conflicts(command: PowerCommand, signed: SignedRecord, log: VerifiedLog) -> bool:
    """Whether a record outside the command's own domain changes what the plan has checked."""
    statement = signed.record.statement
    subject = subject_of(signed.record.statement)
    if subject is None:
        return False
    if not isinstance(statement, OpaqueCommand):  # members or keys have changed
        return not isinstance(command, BudgetSet)
    if statement.kind == FREEZE_KIND:
        is_release = isinstance(command, RetireCommand) and command.evidence == RELEASE_EVIDENCE
        return is_release or (isinstance(command, BudgetSet) and command.budget_watts == WATTS_MAX)
    # Two budgets conflict if they belong to the same divided domain, whose parts must fit the
    # whole.
    other = power_command_of(signed)
    pair = {subject, command.domain_id}
    if isinstance(command, BudgetSet):
        divided = divided_domains(log.log.records)
        if len(pair) > 1 and any(pair <= {whole, *leaves_of(whole, divided)} for whole in divided):
            return other is None or isinstance(other, BudgetSet)
    # Commands for a rack and for a domain above it conflict. A budget is exempt, unless the domain
    # counts the rack's whole budget as a static load.
    is_budget = isinstance(command, BudgetSet) or isinstance(other, BudgetSet)
    return other is not None and any(
        pair == {above, rack} and (is_fixed or not is_budget)
        for above, rack, is_fixed in _nesting(command, log)
    )


def _nesting(command: PowerCommand, log: VerifiedLog) -> Iterator[tuple[str, str, bool]]:
    """Yield each domain with each rack in it, and whether that rack counts as a static load."""
    layouts = [(key, config.layout.slots) for key, config in domain_configs_of(log.log).items()]
    if isinstance(command, GenesisCommand | ChangePrepared):
        layouts.append((command.domain_id, command.slots))
    for domain_id, slots in layouts:
        if is_rack_domain(domain_id):
            continue
        for slot in slots:
            rack = rack_of_slot(slot.name)
            yield domain_id, rack_domain_id(rack) if rack else slot.name, not rack
