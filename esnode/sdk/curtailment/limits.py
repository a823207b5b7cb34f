"""Adds and cancels temporary limits.

A temporary limit holds racks below their budgets for a period, for example at a utility's request.
Its signed records are not part of the operator log's hash chain, so an urgent limit never fails
because another operator has just signed something else.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from fractions import Fraction
from typing import cast

from cluster.base.ids import RackId
from cluster.base.structs import replace
from cluster.identity.limit_records import (
    RAMP_SECONDS_MAX,
    LimitAdded,
    LimitCancelled,
    Period,
    TemporaryLimit,
    decode_limit_command,
    encode_limit_command,
    limit_id,
)
from cluster.identity.operator_records import NOTE_CHARACTERS_MAX, SignedRecord
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import domain_configs_of
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.ranges import expand_names
from esnode.base.text import watts_text
from esnode.base.times import utc_text
from esnode.power.budgets.budgets import find_domain_config
from esnode.power.budgets.nested_domains import racks_under
from esnode.power.curtailment.periods import cut_periods, plan_periods
from esnode.power.curtailment.plan import RackTarget, divide_limit, target_watts
from esnode.power.site.divisions import leaf_budgets, top_budgets
from esnode.sdk.base.context import PowerContext, context_of_status, fetch_context
from esnode.sdk.base.errors import Incomplete, InvalidRequest, NotAllowed, Rejected
from esnode.sdk.base.log import VerifiedLog, check_limit_allowed, limit_records, log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.curtailment.limit_status import Compliance, find_limit
from esnode.sdk.curtailment.limit_warnings import (
    floor_notes,
    limit_notes,
    metered_racks,
    shortfalls,
    tighter_domain_notes,
)
from esnode.sdk.curtailment.summaries import are_summaries_enough, unread_slots


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class LimitPlan(Plan):
    """A new temporary limit. Relative times count from the moment at which it is applied."""

    session: Session
    context: PowerContext
    targets: tuple[RackTarget, ...]
    """Each rack or domain that is limited, with its watts."""
    unlimited: tuple[str, ...]
    """The racks of a limit on all racks that have no budget."""
    terms: LimitAdded
    """The record to sign. Its periods are computed again when the plan is applied."""
    periods_at: Callable[[int], tuple[Period, ...]]
    """Returns the limit's periods for a given present Unix time."""
    notes: tuple[str, ...]
    shortfalls: tuple[str, ...]
    """Why the limit cannot be met."""

    def context_with_nodes(self) -> PowerContext:
        """Return a snapshot that lists every limited node. This may read every rack."""
        is_partial = unread_slots(self.context, (target.config for target in self.targets))
        return fetch_context(self.session) if is_partial else self.context

    def _execute(self, run: Run) -> bool:
        session = run.session
        now = int(unix_seconds())
        log = session.read_log()
        if signed := run.accepted_record("limit", log):
            run.limit_id = limit_id(signed.hash)
        else:
            cancelled = _cancelled_hashes(log)
            records = self._sign(session, log, now)
            while records[-1].hash in cancelled:
                now += 1  # the same terms in the same second would be that cancelled limit
                records = self._sign(session, log, now)
            signed = records[-1]
            run.post("limit", records, limit_id=limit_id(signed.hash))
        self._check_scope(log)
        terms = cast("LimitAdded", decode_limit_command(signed.record.statement))
        if not run.timeout_seconds or terms.periods[0].start_unix_seconds > now:
            return False
        compliance = Compliance(
            session.endpoint, {target.rack: target.watts for target in self.targets}
        )
        is_met, line = run.poll(compliance.check, run.timeout_seconds)
        if not is_met:
            raise compliance.failure(line)
        if self.unlimited:
            raise Incomplete(*self.shortfalls)
        return True

    def _check_scope(self, log: VerifiedLog) -> None:
        """Report the racks that have left a limited domain since the preview."""
        configs = domain_configs_of(log.log)
        nodes = self.context.machines
        for target in self.targets:
            present = configs.get(target.config.domain_id)
            remaining = racks_under(present, nodes) if present else ()
            if departed := sorted(racks_under(target.config, nodes).difference(remaining)):
                raise Incomplete(
                    f"the limit is signed, but {shortened_list(departed)} left {target.rack} since "
                    "the preview; run the command again"
                )

    def _sign(self, session: Session, log: VerifiedLog, now: int) -> tuple[SignedRecord, ...]:
        terms = replace(self.terms, periods=_within_lifetime(session, self.periods_at(now)))
        return limit_records(log, session.keys, terms, now_unix_seconds=now)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class LimitCancellationPlan(Plan):
    """The cancellation of limits."""

    limits: tuple[TemporaryLimit, ...]
    """The selected limits that are neither over nor cancelled."""
    named: tuple[str, ...]
    """The IDs that the operator named, including those of limits that are over."""

    def _execute(self, run: Run) -> bool:
        log = run.session.read_log()
        now = int(unix_seconds())
        cancelled = _cancelled_hashes(log)
        commands = (
            LimitCancelled(
                limit_hash=limit.hash, planned_end_unix_seconds=limit.terms.end_unix_seconds
            )
            for limit in self.limits
            if limit.hash not in cancelled
        )
        # Sign all before any is posted, so that a refusal leaves every limit as it was.
        signed = (
            record
            for command in commands
            for record in limit_records(log, run.session.keys, command, now_unix_seconds=now)
        )
        if records := list(dict.fromkeys(signed)):
            run.post("cancel", records)
        return False


def _cancelled_hashes(log: VerifiedLog) -> set[bytes]:
    return {limit.hash for limit in log.limit_log.limits if limit.cancelled_unix_seconds}


def plan_limit(
    session: Session,
    racks: Sequence[str] | None,
    target: int | Fraction,
    *,
    start: datetime | str,
    until: datetime | str | None,
    duration_seconds: float | None,
    ramp_seconds: int,
    is_daily: bool,
    is_mean: bool,
    reason: str,
) -> LimitPlan:
    """Plan a limit on each of `racks`, or with None on the total of all racks of the key.

    `target` is the limit in watts, or the fraction of the budget to shed.
    """
    if racks is not None and not racks:
        raise InvalidRequest("no rack is named; name one, or pass None to limit all racks")
    if not 0 <= ramp_seconds <= RAMP_SECONDS_MAX:
        raise InvalidRequest(f"--ramp can be at most {RAMP_SECONDS_MAX // 3600}h, and at least 0s")
    reason = " ".join(reason.split())
    if not (0 < len(reason) <= NOTE_CHARACTERS_MAX and reason.isprintable()):
        raise InvalidRequest(f"--reason needs 1 to {NOTE_CHARACTERS_MAX} printable characters")
    if duration_seconds is not None and not 0 <= duration_seconds < math.inf:
        raise InvalidRequest(f"duration_seconds must be a positive number, not {duration_seconds}")
    start_text = _time_text(start)
    until_text = None if until is None else _time_text(until)
    duration = None if duration_seconds is None else f"{duration_seconds:f}s"

    def periods_at(now: int) -> tuple[Period, ...]:
        return plan_periods(start_text, until_text, duration, is_daily=is_daily, now=now)

    periods = periods_at(int(unix_seconds()))
    status = session.brief_status(expand_names(racks or ()))
    context = context_of_status(session, status)
    targets, unlimited = _targets(session, context, racks or (), target)
    if context.summarized_racks and not are_summaries_enough(
        context, targets, status["cluster"]["versions"], is_total=racks is None, is_mean=is_mean
    ):
        context = fetch_context(session)
        targets, unlimited = _targets(session, context, racks or (), target)
    terms = LimitAdded(
        rack_watts=tuple((RackId(part.rack), part.watts) for part in targets),
        periods=_within_lifetime(session, periods),
        ramp_seconds=int(ramp_seconds),
        reason=reason,
        is_mean=is_mean,
    )
    decode_limit_command(encode_limit_command(terms))  # validates the terms as every agent will
    check_limit_allowed(context.log, session.keys, terms)
    regulated = metered_racks(context) if is_mean else ()
    problems = shortfalls(
        targets, unlimited, is_total=racks is None, regulated=regulated, machines=context.machines
    )
    notes = tuple(limit_notes(session, context, targets, terms))
    if problems:
        notes += tuple(floor_notes(context, targets))
    if racks is None:
        notes += tuple(tighter_domain_notes(context, targets))
    begin = utc_text(terms.periods[0].start_unix_seconds)
    end = utc_text(terms.end_unix_seconds)
    period = f"{' daily' if is_daily else ''} from {begin} until {end}"
    return LimitPlan(
        steps=tuple(f"limit {part.rack} to {watts_text(part.watts)}{period}" for part in targets),
        warnings=(*context.warnings, *problems, *notes),
        log_heads=log_heads(context.log),
        session=session,
        context=context,
        targets=tuple(targets),
        unlimited=tuple(unlimited),
        terms=terms,
        periods_at=periods_at,
        notes=notes,
        shortfalls=tuple(problems),
    )


def _time_text(time: datetime | str) -> str:
    if isinstance(time, str):
        return time
    if time.utcoffset() is None:
        raise InvalidRequest(f"{time.isoformat()} is ambiguous without a time zone; set tzinfo")
    return utc_text(time.timestamp())


def plan_limit_cancellation(session: Session, ids: Sequence[str] | None) -> LimitCancellationPlan:
    """Plan the cancellation of limits by ID, or with None of every limit of the key."""
    log = session.read_log()
    now = int(unix_seconds())
    keys = session.keys.operator_keys
    limits_by_id = {limit.id: limit for limit in log.limit_log.limits}
    signer = session.keys.authority.cluster_id if keys is None else keys.operator.operator_id
    named = {find_limit(limits_by_id, text) for text in ids or ()}
    limits = tuple(
        limit
        for limit in limits_by_id.values()
        if (limit.id in named or (ids is None and bytes(limit.signed_by) == bytes(signer)))
        and limit.is_pending(now)
    )
    for limit in limits:
        check_limit_allowed(log, session.keys, limit)
    return LimitCancellationPlan(
        steps=tuple(f"cancel limit {limit.id} ({limit.terms.reason})" for limit in limits),
        log_heads=log_heads(log),
        limits=limits,
        named=tuple(sorted(named)),
    )


def _targets(
    session: Session,
    context: PowerContext,
    racks: Sequence[str],
    target: int | Fraction,
) -> tuple[list[RackTarget], list[str]]:
    """Return each rack's limit, and the racks that a total leaves out for lack of a budget."""
    texts = expand_names(racks)
    names = dict.fromkeys(domain_argument(context.domain_name(name)) for name in texts)
    if len(names) > 1 and (other := next((name for name in names if ":" in name), None)):
        raise InvalidRequest(f"{other} is not a rack, and needs a limit of its own; add it alone")
    divided = context.divided_domains

    # A divided domain has no ledger of its own, so its limit is spread over its parts.
    if whole := next((domain for key, domain in divided.items() if key in names), None):
        parts = leaf_budgets(whole.domain_id, context.domain_configs, divided)
        return divide_limit(parts, target_watts(whole.budget_watts, target)), []
    if names:
        configs = [
            find_domain_config(name, context.domain_configs, context.racks) for name in names
        ]
        targets = [
            RackTarget(config, target_watts(config.budget_watts, target)) for config in configs
        ]
        return targets, []
    # No rack is named, so the limit is on the total of all racks that the key may change.
    keys = session.keys.operator_keys
    budgeted = {
        rack: context.domain_configs.get(domain_id)
        for rack, domain_id in context.rack_domains.items()
        if keys is None or keys.operator.permissions.covers([rack])
    }
    if not any(budgeted.values()):
        raise Rejected(
            "no rack of this key has a power budget; create one with `esnode power budget set`"
        )
    configs = [config for config in budgeted.values() if config]

    # An unrestricted key limits the topmost budgets, which may be those of rows or feeds.
    if keys is None or not keys.operator.permissions.racks:
        configs = top_budgets(context.domain_configs, context.machines)
    targets = divide_limit(configs, target)
    return targets, [rack for rack, config in budgeted.items() if config is None]


def _within_lifetime(session: Session, periods: tuple[Period, ...]) -> tuple[Period, ...]:
    """End the limit when the key expires, as every agent requires."""
    keys = session.keys.operator_keys
    window = session.keys.authority.certificate.window if keys is None else keys.operator.window
    remaining = cut_periods(periods, window.end_unix_seconds)
    if not remaining:
        verb = "expired" if window.end_unix_seconds <= unix_seconds() else "expires"
        raise NotAllowed(
            f"the key {verb} at {utc_text(window.end_unix_seconds)}, before the limit "
            "starts; create another with `esnode cluster operator add`"
        )
    return remaining
