"""Repeats the pairs of faults that once overloaded a rack or slowed a healthy node."""

import pytest

from tests.simulation.pair_verdicts import FAILED_BEFORE, fault_of, measure


@pytest.mark.slow
@pytest.mark.parametrize("case", FAILED_BEFORE)
def test_rack_keeps_its_bounds_and_recovers(case):
    assert fault_of(measure(case)) is None
