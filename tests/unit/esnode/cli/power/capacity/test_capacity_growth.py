"""`power capacity` predicts how many nodes could be added to a rack.

Its first sentence calls that a gain only if fixed GPU limits would allow fewer.
"""

import pytest

from esnode.cli.power.capacity.verdict import growth


@pytest.mark.parametrize(
    ("fixed_count", "comparison"),
    [
        (12, "at 98% speed with the best fixed limits, but 11 with a peak of 31.2 kW"),
        (11, "at 98% speed, both with the best fixed limits and with a peak of 31.2 kW"),
        (10, "; the best fixed limits fit 10 more at that speed"),
    ],
)
def test_added_nodes_are_compared_with_fixed_limits(fixed_count, comparison):
    added = {"strict": 9, "peak": 11, "best_fixed": fixed_count}
    outlook = {
        "added_nodes": added,
        "nodes_that_fit": {method: count + 1 for method, count in added.items()},
        "growth_speed_ratio": 0.98,
        "peak_watts": 31_200,
    }

    (sentence,) = growth(outlook)

    assert sentence.startswith(f"{max(11, fixed_count)} more nodes fit")
    assert comparison in sentence
