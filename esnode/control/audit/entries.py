"""Audit record formats. Fields may be added, but never renamed or removed.

The audit log records every automatic action. A controller, called a `feature`, describes an action
in a *proposal*. If the guardrails allow it, the controller gets a *ticket*. One record is written
before the action and one after it, both under the ticket's ID. `read_back` is the state that the
controller found after acting, and `line` is a text for people.
"""

from esnode.control.guardrails.types import ActionResult, DryRun, Mode, Proposal, Ticket

Fields = dict[str, object]


def entry_before(ticket: Ticket, *, by: str) -> Fields:
    """Build the record written before an action."""
    return {
        "id": ticket.id,
        "phase": "before",
        "by": by,
        **_proposal_fields(ticket.proposal, Mode.ENFORCE),
    }


def entry_dry_run(proposal: Proposal, verdict: DryRun) -> Fields:
    """Build the record of a dry run in observe mode."""
    return {"phase": "would", "line": verdict.line, **_proposal_fields(proposal, Mode.OBSERVE)}


def entry_after(
    ticket: Ticket,
    result: ActionResult,
    *,
    read_back: str,
    effect: str,
    has_effect: bool | None,
    latency_seconds: float,
) -> Fields:
    """Build the record of an action's result."""
    proposal = ticket.proposal
    return {
        "id": ticket.id,
        "phase": "after",
        "feature": proposal.feature,
        "rule": proposal.rule,
        "target": proposal.target,
        "about": list(proposal.about),
        "result": result.value,
        "read_back": read_back,
        "effect": effect,
        "has_effect": has_effect,
        "latency_seconds": round(latency_seconds, 3),
    }


def entry_note(line: str, **fields: object) -> Fields:
    """Build the record of an operator command or other event that is not an action."""
    return {"phase": "note", "line": line, **fields}


def _proposal_fields(proposal: Proposal, mode: Mode) -> Fields:
    return {
        "feature": proposal.feature,
        "mode": mode.value,
        "rule": proposal.rule,
        "target": proposal.target,
        "action": proposal.action,
        "expects": proposal.expects,
        "about": list(proposal.about),
        "gpu_owner": ", ".join(proposal.gpu_owners) or None,
        "evidence": [
            {
                "what": evidence.what,
                "value": evidence.value,
                "unit": evidence.unit,
                "age_seconds": round(evidence.age_seconds, 3),
                "source": evidence.source,
            }
            for evidence in proposal.evidence
        ],
    }
