"""An operator can limit what each user's jobs may request.

A job's default values are lowered to fit these limits. A job is refused only if it explicitly asks
for more.
"""

import pytest

from cluster.base.structs import replace
from cluster.migration.queue_rules import UserLimits
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.user_limits import why_over_limits, with_limited_defaults

LIMITS = UserLimits(gpu_count=1, priority=2, run_seconds=60)
PLAIN = JobSpec(name="a", command=("true",), gpu_count=1)
AT_LIMITS = replace(PLAIN, priority=2, time_limit_seconds=60.0)


def test_defaults_are_lowered_to_the_limits():
    assert with_limited_defaults(PLAIN, LIMITS) == AT_LIMITS
    assert with_limited_defaults(PLAIN, UserLimits()) == PLAIN
    assert with_limited_defaults(PLAIN, UserLimits(priority=9)) == PLAIN
    assert why_over_limits(AT_LIMITS, "ada", LIMITS) == ""


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"gpu_count": 2}, "hold 1 GPU at"),
        ({"priority": 3}, "up to 2"),
        ({"time_limit_seconds": 61.0}, "may run for"),
    ],
)
def test_stated_value_above_a_limit_is_refused(change, text):
    spec = with_limited_defaults(replace(AT_LIMITS, **change), LIMITS)

    assert text in why_over_limits(spec, "ada", LIMITS)
    assert why_over_limits(spec, "ada", UserLimits()) == ""
