"""Marks racks as half-way through a change, so that an interrupted one is never healthy."""

from collections.abc import Collection

from esnode.power.wiring.intent import encode_intents
from esnode.sdk.base.plan import Run


def sign_intent(run: Run, racks: Collection[str], *, is_open: bool) -> None:
    """Sign that a change of these racks begins or has ended, unless that is done."""
    keys = run.session.keys.operator_keys
    is_restricted = keys is not None and bool(keys.operator.permissions.racks)
    statements = encode_intents(racks, is_open=is_open, is_key_restricted=is_restricted)
    for number, statement in enumerate(statements):
        run.append(f"{'begin' if is_open else 'end'} {number}", statement, is_last=False)
