"""Whether a power domain needs attention. Every view and exit code uses this verdict."""

from collections.abc import Mapping
from typing import Any


def bound_problem(domain: Mapping[str, Any]) -> str:
    """Say why a domain's budget or temporary limit is not known to hold; empty if both do."""
    if domain["grade"] == "C":
        return str(domain.get("grade_reason") or "budget NOT enforced")
    if domain.get("guarantee") == "peak":
        return str(domain.get("guarantee_reason") or "only the peak is enforced")
    if (limit := domain.get("limit")) and limit["is_met"] is False:
        return f"temporary limit {limit['id']} is not met: {limit['cause']}"
    return ""


def domain_problem(domain: Mapping[str, Any]) -> str:
    """Return the first reason why a domain needs attention; empty if there is none."""
    return bound_problem(domain) or next(iter(domain.get("alarms") or ()), "")
