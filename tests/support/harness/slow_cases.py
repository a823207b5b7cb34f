"""Marks test parameters that run only before a release, or only in long soak runs."""

import os
from collections.abc import Iterable

import pytest


def slow_cases(cases: Iterable[object]) -> list[object]:
    """Mark these cases of a `pytest.mark.parametrize` as slow."""
    return [pytest.param(one, marks=pytest.mark.slow) for one in cases]


def seeds(
    count: int, *, first: int = 1, slow_count: int = 0, failed: Iterable[int] = ()
) -> list[object]:
    """Return the seeds of a test that must pass with any seed.

    `count` of them run whenever the test does. The release check adds the next `slow_count`, and
    every seed that has ever `failed`. `.ci/soak` adds a new one in each round.
    """
    end = first + count
    cases = [*range(first, end), *slow_cases(range(end, end + slow_count))]
    cases += [pytest.param(one, marks=[pytest.mark.slow, pytest.mark.has_failed]) for one in failed]
    if seed := os.environ.get("SOAK_SEED"):
        cases.append(pytest.param(int(seed), marks=pytest.mark.soak))
    return cases
