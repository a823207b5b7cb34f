"""Tests how a policy's selectors match tags and labels."""

import pytest

from esnode.control.policy.selectors import value_matches


@pytest.mark.parametrize(
    ("key", "actual", "matching", "other"),
    [
        ("node", "gpu-01", "GPU-01", "GPU-02"),
        ("rack", "r01", " R0*", "R1*"),
        ("job", "train", "Train", "Trainer"),
        ("job", "Train.service", "Train.service", "train.service"),
        ("hostname", "GPU-01", "gpu-01", "gpu-02"),
        ("gpu_uuid", "GPU-5a1e", "gpu-5A*", "gpu-6*"),
        ("team", "ml", "ml", "ML"),
        ("gpu_index", "1", "0-1", "2-7"),
        ("gpu_index", "10", "0, 9-11", "0,1"),
        ("gpu_index", "1", "[01]", "[23]"),
    ],
)
def test_selector_matches_names_as_they_were_typed(key, actual, matching, other):
    assert value_matches(key, actual, matching)
    assert not value_matches(key, actual, other)
