"""If several controllers request a power limit for a device, the lowest applies, and no request
raises the limit.
"""

import pytest

from esnode.model.readings.limits import LimitRange
from esnode.power.plan.arbiter import ClaimSource, LimitClaim, arbitrate, narrow

RANGE = LimitRange(
    device="gpu0", kind="gpu", minimum_watts=200, maximum_watts=700, default_watts=700
)


def claim(source: ClaimSource, watts: int) -> LimitClaim:
    return LimitClaim(source=source, watts=watts)


@pytest.mark.parametrize(
    ("claims", "watts", "source"),
    [
        pytest.param([(ClaimSource.THERMAL, 500)], 500, ClaimSource.THERMAL, id="one"),
        pytest.param(
            [(ClaimSource.OTHER, 400), (ClaimSource.THERMAL, 500)],
            400,
            ClaimSource.OTHER,
            id="the-lowest",
        ),
        pytest.param(
            [(ClaimSource.DEVICE, 400), (ClaimSource.THERMAL, 400)],
            400,
            ClaimSource.THERMAL,
            id="of-two-alike-the-first-by-rank",
        ),
    ],
)
def test_lowest_claim_binds_in_any_order(
    claims: list[tuple[ClaimSource, int]], watts: int, source: ClaimSource
) -> None:
    for order in (claims, claims[::-1]):
        binding = arbitrate([claim(*one) for one in order])

        assert binding is not None
        assert (binding.watts, binding.source) == (watts, source)


def test_without_claims_the_range_stays_as_it_is() -> None:
    assert arbitrate([]) is None
    assert narrow(RANGE, None) is RANGE


@pytest.mark.parametrize(
    ("watts", "least", "most"),
    [
        pytest.param(900, 200, 700, id="above-the-range-changes-nothing"),
        pytest.param(450, 200, 450, id="within"),
        pytest.param(150, 150, 150, id="below-the-range"),
        pytest.param(-5, 0, 0, id="less-than-nothing"),
    ],
)
def test_a_claim_lowers_the_end_of_a_range_and_never_raises_it(
    watts: int, least: int, most: int
) -> None:
    left = narrow(RANGE, claim(ClaimSource.THERMAL, watts))

    assert (left.minimum_watts, left.maximum_watts) == (least, most)
