"""JSON encoding of guardrail state.

The guardrails limit how often each controller, called a `feature`, may act. Their state is stored
so that a restart resets no limit. Some keys have older names: `spent_ages_seconds` has the ages of
each controller's recent actions, `conditions` the state of each rule on each target, and `tripped`
the controllers that have reached their hourly limit. A *lease* is a temporary change that is
reverted when it expires.

Fields may only be added. Times are stored as ages because the clock resets on reboot.
"""

from collections.abc import Mapping, Sequence

import msgspec

from esnode.base.decoding import Finite, convert
from esnode.control.guardrails.leases import Lease, LeaseKind
from esnode.control.guardrails.rules import (
    HOUR_SECONDS,
    OWNER_SECONDS,
    GuardrailState,
    Pause,
    RuleState,
)

SCHEMA = "esnode.control_memory/1"

Document = dict[str, object]


class InvalidGuardrailState(ValueError):
    """The stored guardrail state is invalid."""


def encode_guardrail_state(memory: GuardrailState, leases: Sequence[Lease], now: float) -> Document:
    """Encode guardrail state and leases."""
    owner_at = memory.owner_at_seconds
    return {
        "schema": SCHEMA,
        "last_number": memory.last_number,
        "pauses": {
            name: {"reason": pause.reason, "by": pause.by, "at_unix_seconds": pause.at_unix_seconds}
            for name, pause in memory.pauses.items()
        },
        "tripped": dict(memory.tripped),
        "spent_ages_seconds": {
            name: [round(now - at, 3) for at in times]
            for name, times in memory.action_times.items()
        },
        "owner": memory.owner,
        "owner_age_seconds": None if owner_at is None else round(now - owner_at, 3),
        "conditions": [
            {
                "feature": feature,
                "rule": rule,
                "target": target,
                "acted_age_seconds": round(now - state.acted_at_seconds, 3),
                "ineffective_count": state.ineffective_count,
                "ticket": state.ticket,
            }
            for (feature, rule, target), state in memory.rule_states.items()
            if state.acted_at_seconds is not None
        ],
        "leases": [
            {
                "id": lease.id,
                "feature": lease.feature,
                "kind": lease.kind.value,
                "target": lease.target,
                "original": lease.original,
                "changed": lease.changed,
                "left_seconds": round(lease.until_seconds - now, 3),
            }
            for lease in leases
        ],
    }


def decode_guardrail_state(
    document: object, *, now: float, elapsed_seconds: float
) -> tuple[GuardrailState, tuple[Lease, ...]]:
    """Decode state that was saved `elapsed_seconds` ago.

    Raises:
        InvalidGuardrailState: the document is invalid.
    """
    if not isinstance(document, Mapping) or document.get("schema") != SCHEMA:
        raise InvalidGuardrailState(f"schema: expected {SCHEMA}")
    stored = convert(document, _StoredState, InvalidGuardrailState)

    # Times are stored as ages, because the monotonic clock does not outlast a reboot.
    # `saved_seconds` is the time of the save on the present clock.
    saved_seconds = now - max(0.0, elapsed_seconds)
    state = GuardrailState(
        last_number=stored.last_number, tripped=stored.tripped, owner=stored.owner
    )
    for name, pause in stored.pauses.items():
        state.pauses[name] = Pause(**msgspec.structs.asdict(pause))
    for name, ages in stored.spent_ages_seconds.items():
        state.action_times[name] = [
            saved_seconds - age for age in ages if now - (saved_seconds - age) < HOUR_SECONDS
        ]
    if stored.owner_age_seconds is not None:
        owner_seconds = saved_seconds - stored.owner_age_seconds
        state.owner_at_seconds = owner_seconds if now - owner_seconds < OWNER_SECONDS else None
    for condition in stored.conditions:
        state.rule_states[condition.feature, condition.rule, condition.target] = RuleState(
            since_seconds=now,
            seen_at_seconds=now,
            acted_at_seconds=saved_seconds - condition.acted_age_seconds,
            ineffective_count=condition.ineffective_count,
            ticket=condition.ticket,
        )
    leases = []
    for lease in stored.leases:
        fields = msgspec.structs.asdict(lease)
        until_seconds = saved_seconds + fields.pop("left_seconds")
        leases.append(Lease(until_seconds=until_seconds, **fields))
    return state, tuple(leases)


class _StoredPause(msgspec.Struct):
    reason: str
    by: str
    at_unix_seconds: Finite


class _StoredCondition(msgspec.Struct):
    feature: str
    rule: str
    target: str
    acted_age_seconds: Finite
    ineffective_count: int
    ticket: str


class _StoredLease(msgspec.Struct):
    id: str
    feature: str
    kind: LeaseKind
    target: str
    original: str
    changed: str
    left_seconds: Finite


class _StoredState(msgspec.Struct):
    last_number: int
    pauses: dict[str, _StoredPause]
    tripped: dict[str, str]
    spent_ages_seconds: dict[str, list[Finite]]
    owner: str
    conditions: list[_StoredCondition]
    leases: list[_StoredLease]
    owner_age_seconds: Finite | None = None
