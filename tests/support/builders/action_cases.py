"""Builds test input for the guardrails, the rules that approve or refuse an agent's automatic
actions.

The input is a proposed action and the readings that justify it.
"""

from esnode.control.guardrails.rules import Guardrails
from esnode.control.guardrails.types import Evidence, Execute, Feature, Mode, Proposal, Ticket

REAPING = Feature(
    name="reaping",
    summary="ends what nobody needs",
    per_hour_count=3,
    dwell_seconds=10.0,
    cooldown_seconds=60.0,
)
COOLING = Feature(
    name="cooling",
    summary="cools",
    per_hour_count=100,
    dwell_seconds=0.0,
    cooldown_seconds=0.0,
)


def evidence(
    value: float | str | None = 91.0, *, age: float = 1.0, is_failed: bool = False
) -> Evidence:
    return Evidence(
        what="temperature",
        value=value,
        unit="C",
        age_seconds=age,
        interval_seconds=5.0,
        source="gpu",
        is_source_failed=is_failed,
    )


def proposal(
    feature: str = "cooling",
    *,
    target: str = "gpu GPU-a",
    facts: tuple[Evidence, ...] | None = None,
    owner: str | None = None,
) -> Proposal:
    return Proposal(
        feature=feature,
        rule="heat",
        target=target,
        action="drain",
        evidence=(evidence(),) if facts is None else facts,
        expects="3 C less",
        about=("job-7",),
        gpu_owners=() if owner is None else (owner,),
    )


def rules(mode: Mode = Mode.ENFORCE) -> Guardrails:
    """Return the guardrails for two automatic features: ending unneeded processes, and cooling
    GPUs.

    Guardrails approve or refuse an automatic action. These approve none in the first 60 s.
    """
    return Guardrails((REAPING, COOLING), {"reaping": mode, "cooling": mode}, now=0.0)


def ticket_of(verdict: object) -> Ticket:
    assert isinstance(verdict, Execute), verdict
    return verdict.ticket
