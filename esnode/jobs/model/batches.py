"""Several jobs in one request: each later spec has only the keys that differ from the first's."""

from collections.abc import Mapping
from typing import Any

BATCH_JOBS_MAX = 100


def differences(first: Mapping[str, Any], other: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys that differ. None stands for a key that only `first` has."""
    return {key: other.get(key) for key in {**first, **other} if other.get(key) != first.get(key)}


def with_differences(first: Mapping[str, Any], different: Mapping[str, Any]) -> dict[str, Any]:
    """Undo `differences`."""
    return {key: value for key, value in {**first, **different}.items() if value is not None}
