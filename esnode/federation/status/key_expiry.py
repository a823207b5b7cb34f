"""Warns before an operator's key expires: a script would fail just when it is needed."""

from collections.abc import Iterable, Iterator

from cluster.identity.certificates import ValidityPeriod
from cluster.identity.chains import OperatorIdentity
from cluster.identity.validity import WARNING_SECONDS
from esnode.base.times import utc_text
from esnode.model.codes import WarningCode


def latest_keys(operators: Iterable[OperatorIdentity]) -> dict[str, ValidityPeriod]:
    """Return the validity of the key that expires last, by operator name."""
    ordered = sorted(operators, key=lambda operator: operator.window.end_unix_seconds)
    return {operator.name: operator.window for operator in ordered}


def key_warnings(
    operators: Iterable[OperatorIdentity], now_unix_seconds: float
) -> Iterator[tuple[WarningCode, str, str]]:
    """Yield the code, severity and text for each key that has expired, or will within 30 days."""
    for name, window in latest_keys(operators).items():
        end = window.end_unix_seconds
        # A key that was issued for a short time is meant to expire.
        is_temporary = end - window.begin_unix_seconds < 2 * WARNING_SECONDS
        severity = "info" if is_temporary else "warning"
        key = f"the key of operator {name}"
        if end < now_unix_seconds:
            yield WarningCode.OPERATOR_KEY_ENDED, severity, f"{key} expired at {utc_text(end)}"
        elif end - now_unix_seconds < WARNING_SECONDS:
            yield WarningCode.OPERATOR_KEY_ENDING, severity, f"{key} expires at {utc_text(end)}"
