"""A device that rejects a higher power limit is retried, and is marked as faulty only after several
tries.
"""

import pytest

from esnode.power.plan.rejected_raises import POSTPONED_PROBE_SECONDS, PROBE_SECONDS, RejectedRaises


@pytest.mark.parametrize(
    ("at_seconds", "expected"),
    [
        pytest.param([0.0], False, id="once"),
        pytest.param([0.0, 1.0, 2.0], False, id="while something may settle"),
        pytest.param([0.0, 9.0], False, id="twice, far apart"),
        pytest.param([0.0, 3.0, 6.0], True, id="again and again"),
    ],
)
def test_device_is_refusing_only_after_repeated_refusals(
    at_seconds: list[float], expected: bool
) -> None:
    raises = RejectedRaises()

    for at in at_seconds:
        raises.record_rejection("gpu0", at)

    assert raises.is_refusing("gpu0") == expected
    assert not raises.is_refusing("gpu1")


def test_refused_raise_is_retried_with_backoff() -> None:
    raises = RejectedRaises()
    for at in (0.0, 3.0, 6.0):
        raises.record_rejection("gpu0", at)
    first = 6.0 + PROBE_SECONDS

    is_early, is_due = (not raises.is_backing_off("gpu0", at) for at in (first - 1, first))
    raises.record_rejection("gpu0", first)

    assert (is_early, is_due) == (False, True)
    assert raises.is_backing_off("gpu0", first + PROBE_SECONDS)
    assert not raises.is_backing_off("gpu0", first + 2 * PROBE_SECONDS)


def test_accepted_raise_clears_refusing_state() -> None:
    raises = RejectedRaises()
    for at in (0.0, 3.0, 6.0):
        raises.record_rejection("gpu0", at)

    raises.record_acceptance("gpu0")

    assert not raises.is_refusing("gpu0")


def test_postponed_raise_is_retried_without_backoff() -> None:
    raises = RejectedRaises()
    for at in range(100):
        raises.record_rejection("gpu0", float(at), is_postponed=True)

    assert raises.is_refusing("gpu0")  # meanwhile, other devices get its watts
    assert raises.is_backing_off("gpu0", 99.0 + POSTPONED_PROBE_SECONDS / 2)
    assert not raises.is_backing_off("gpu0", 99.0 + POSTPONED_PROBE_SECONDS)
