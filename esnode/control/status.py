"""The control status document (`esnode.control/1`). Fields may only be added.

It shows what the automatic controllers, called `features`, may do and have recently proposed. Some
keys have older names: `trouble` is an error that blocks all actions, `word` is a decision's verdict
or result, `line` is its text, and `tripped` says why a controller has reached its hourly limit on
actions, its `budget_per_hour`.
"""

from collections.abc import Iterable

from esnode.base.times import utc_text
from esnode.control.guardrails.leases import Lease
from esnode.control.guardrails.rules import EVERYTHING, Guardrails, Pause, RecentVerdict
from esnode.control.guardrails.types import Execute, Proposal
from esnode.model.documents.control import (
    ControlDecision,
    ControlFeature,
    ControlPause,
    ControlStatus,
    ProposedAction,
)
from esnode.model.routes.control import CONTROL_STATUS

Document = dict[str, object]


def describe_control(
    rules: Guardrails, leases: Iterable[Lease], *, error: str, now: float
) -> ControlStatus:
    """Build the control status document."""
    return {
        "schema": CONTROL_STATUS.schema,
        "trouble": error,
        "pause": _pause(rules.state.pauses.get(EVERYTHING)),
        "freeze": _pause(rules.freeze()),
        "features": [_feature(rules, name, now) for name in rules.features],
        "decisions": [_decision(verdict, now) for verdict in rules.recent_verdicts(now)],
        "leases": [
            {
                "id": lease.id,
                "feature": lease.feature,
                "kind": lease.kind.value,
                "target": lease.target,
                "original": lease.original,
                "changed": lease.changed,
                "left_seconds": round(lease.until_seconds - now, 1),
            }
            for lease in leases
        ],
    }


def _feature(rules: Guardrails, name: str, now: float) -> ControlFeature:
    feature = rules.features[name]
    return {
        "name": name,
        "summary": feature.summary,
        "mode": rules.mode(name).value,
        "configured_mode": rules.configured_mode(name).value,
        "tripped": rules.state.tripped.get(name, ""),
        "pause": _pause(rules.state.pauses.get(name)),
        "budget_per_hour": feature.per_hour_count,
        "budget_remaining": rules.remaining_count(name, now),
    }


def _pause(pause: Pause | None) -> ControlPause | None:
    if pause is None:
        return None
    return {"by": pause.by, "reason": pause.reason, "at": utc_text(pause.at_unix_seconds)}


def _decision(recent: RecentVerdict, now: float) -> ControlDecision:
    proposal = recent.proposal
    verdict = recent.verdict
    return {
        "word": recent.word,
        "is_over": recent.result is not None,
        "line": verdict.line,
        "ticket": verdict.ticket.id if isinstance(verdict, Execute) else "",
        "age_seconds": round(now - recent.at_seconds, 1),
        **_proposal(proposal),
    }


def _proposal(proposal: Proposal) -> ProposedAction:
    return {
        "feature": proposal.feature,
        "rule": proposal.rule,
        "target": proposal.target,
        "action": proposal.action,
        "expects": proposal.expects,
        "about": list(proposal.about),
        "evidence": [evidence.line for evidence in proposal.evidence],
    }
