"""Whether a power domain needs attention. Every view and exit code uses this verdict."""

from esnode.model.documents.fallback import FallbackStatus
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.unmet import UnmetConditionStatus


def bound_problem(domain: DomainStatus) -> str:
    """Say why a domain's budget or temporary limit is not known to hold; empty if both do."""
    if domain["grade"] == "C":
        return str(domain.get("grade_reason") or "budget NOT enforced")
    if domain.get("guarantee") == "peak":
        return str(domain.get("guarantee_reason") or "only the peak is enforced")
    if (fallback := domain.get("fallback")) and fallback["is_met"] is False:
        return fallback_problem(fallback)
    if (limit := domain.get("limit")) and limit["is_met"] is False:
        return f"temporary limit {limit['id']} is not met: {limit['cause']}"
    return ""


def unmet_faults(domain: DomainStatus) -> list[UnmetConditionStatus]:
    """Return a rack's unmet conditions, without the notices.

    The grade does not show all of them: it judges the caps against the budget, but neither the
    budget against the breaker, nor whether each node is in the budget of its phase.
    """
    conditions = domain.get("unmet_conditions") or ()
    return [condition for condition in conditions if condition["severity"] != "info"]


def fallback_problem(fallback: FallbackStatus) -> str:
    """Say why a fallback needs attention; empty if it is lifted and could be met."""
    if fallback["is_met"] is False:
        verb = "is not" if fallback["is_active"] else "could not be"
        return f"the fallback {verb} met: {fallback['cause']}"
    return f"the fallback applies: {fallback['reason']}" if fallback["is_active"] else ""


def domain_problem(domain: DomainStatus) -> str:
    """Return the first reason why a domain needs attention; empty if there is none."""
    if problem := bound_problem(domain):
        return problem
    if faults := unmet_faults(domain):
        return str(faults[0]["text"])
    return next(iter(domain.get("alarms") or ()), "")
