"""Three real agents on a virtual clock run in shadow mode, crash, and then begin to enforce node by
node.
"""

import re

import pytest

from tests.support.harness.agent.forked_commands import run_life

pytestmark = pytest.mark.xdist_group("shadow-mode")

OBSERVERS = 62
"""The simulation seed that gives a rack whose three nodes start in shadow mode."""
STEPS = (
    "load n1 1.0; wait 3; budget n1 0.4 0 admin 8; wait 10; wait 10; restart n1 kill; wait 10; "
    "predict n2; switch-mode n2; wait 10; predict n2; down n3 kill; wait 10; wait 3; predict n1; "
    "up n3; switch-mode n3; switch-mode n1; wait 10; wait 10; predict n1"
)


@pytest.fixture(scope="module")
def phases():
    """Run the simulation, and return its printed output, split by phase.

    The phases are the start, shadow mode, partial enforcement, a node down, and full enforcement.
    """
    words = ("life", "--seed", str(OBSERVERS), "--steps", STEPS, "--verbose")
    done = run_life("simulations", *words)
    assert done.returncode == 0, done.stdout
    names = ("start", "shadow", "mixed", "node down", "enforced")
    return dict(zip(names, done.stderr.split("> predict"), strict=True))


def test_budget_set_confirms_shadow_mode_without_a_timeout(phases):
    assert "shadow mode: the budget is observed, not enforced" in phases["start"]
    assert "not confirmed" not in phases["start"]


def test_status_predicts_caps_that_favour_the_busy_node_within_the_budget(phases):
    rows = re.findall(
        r"^u0\d +n\d +\S+ +- +([\d.]+)(k?)W +550W +observing$", phases["shadow"], re.M
    )
    busy, *idle = (float(watts) * (1000 if unit else 1) for watts, unit in rows)

    assert "grade C: shadow mode: the budget is observed, not enforced" in phases["shadow"]
    assert busy > 1.5 * max(idle)
    assert busy + sum(idle) == pytest.approx(0.97 * 2355, abs=10)


def test_report_predicts_from_the_record_of_before_a_crash(phases):
    found = re.search(r"PREDICTED for rack r01.* by (\d+)%, against (\d+)%", phases["shadow"])
    tuned = re.search(r"Tuned caps would have slowed it by (\d+)%", phases["shadow"])

    assert int(found[1]) < 10 < 25 < int(tuned[1])
    assert int(tuned[1]) - 4 <= int(found[2]) <= int(tuned[1])
    assert "tatic equal caps" not in phases["shadow"]
    assert "replays the demand from 2027-01-15T09:00:0" in phases["shadow"]
    assert "Average demand is assumed" not in phases["shadow"]
    assert "Recorded demand of 3/3 nodes" in phases["shadow"]
    assert "! The record spans only" in phases["shadow"]


def test_mixed_rack_names_the_nodes_that_still_observe(phases):
    assert "grade C: shadow mode on n1, n3: 1/3 nodes are capped" in phases["mixed"]
    assert re.search(r"^u02 +n2 .* enforcing ", phases["mixed"], re.M)


def test_silent_observer_is_a_fault_and_its_demand_is_assumed(phases):
    assert "grade C: budget NOT enforced" in phases["node down"]
    assert re.search(r"^u03 +n3 .* unenforced ", phases["node down"], re.M)
    assert "Average demand is assumed for n3" in phases["node down"]


def test_last_switch_gives_grade_a_and_ends_the_predictions(phases):
    assert "grade A: enforced and metered" in phases["enforced"]
    assert "PREDICTED" not in phases["enforced"]


@pytest.mark.slow
@pytest.mark.parametrize("parts", ["handover floors way_back", "under_peak", "under_row"])
def test_static_caps_stay_until_the_last_node_enforces_and_return_afterwards(parts):
    done = run_life("tests.simulation.handover_life", *parts.split())

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
