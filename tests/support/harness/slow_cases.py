"""Marks parameters that run only with `python -m pytest --slow`."""

from collections.abc import Iterable

import pytest


def slow_cases(cases: Iterable[object]) -> list[object]:
    """For `pytest.mark.parametrize`, behind those that every run plays."""
    return [pytest.param(one, marks=pytest.mark.slow) for one in cases]
