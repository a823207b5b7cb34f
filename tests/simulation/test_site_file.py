"""Tests applying a site file with real agents on a virtual clock.

It is applied by hand with `esnode power site`, or automatically, as the Helm chart does.
"""

import pytest

from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

SLOW = slow_cases(["move", "upgrade", "meter", "reset", "replace_row"])


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["operate", "divide", "reconcile", *SLOW])
def test_site_file_keeps_the_limits_within_every_budget(scenario):
    done = run_life("tests.simulation.site_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
