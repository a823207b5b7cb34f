"""Tests health conditions that are raised only once they have lasted for some time."""

from types import SimpleNamespace

from cluster.power.ledger.commands import Slot
from esnode.control.lasting_conditions import LastingConditions
from tests.support.builders.rack_documents import A, peer

NO_BUDGET = SimpleNamespace(rack_state=SimpleNamespace(rack_config=None), governor=None)


def snapshot(*reasons):
    reading = SimpleNamespace(throttle_reasons=reasons)
    return SimpleNamespace(gpus=[SimpleNamespace(uuid="GPU-a", index=3, reading=reading)])


def test_power_brake_is_reported_only_after_ten_unbroken_seconds():
    times = iter((0, 6, 7, 8, 17, 18))
    lasting = LastingConditions(NO_BUDGET, lambda: next(times))
    braked, capped = snapshot("hw_power_brake_slowdown"), snapshot("sw_power_cap")

    seen = [lasting.update(one) for one in (braked, braked, capped, braked, braked, braked)]

    assert seen[:5] == [[]] * 5
    assert [one.message for one in seen[5]] == ["The power brake slows GPU 3"]


def kinds_under_a_peak(draws, *, is_gate_open, static_watts=0):
    """Return the health conditions after each second's node draw, under a budget of 15,500 W with a
    peak of 19 kW.
    """
    now, draw = 0, 0
    actuator = SimpleNamespace(wanted_watts=0)
    core = SimpleNamespace(is_throttled=False, view=lambda now: SimpleNamespace(actuator=actuator))
    switch = Slot(name="switch", floor_watts=static_watts, is_static=True)
    config = SimpleNamespace(
        budget_watts=15_500, peak_watts=19_000, slots=[switch], retired_nodes=()
    )
    rack_state = SimpleNamespace(
        rack_config=config, peer_reports=lambda now: {A: peer("n1", draw_watts=draw)}
    )
    power = SimpleNamespace(
        now=lambda: now,
        governor=SimpleNamespace(power=core, floor_watts=4600),
        rack_state=rack_state,
        deps=SimpleNamespace(
            rack_state=rack_state, meters=SimpleNamespace(rack=None), clock=lambda: now
        ),
        demand_estimator=SimpleNamespace(draw=SimpleNamespace(watts=8000)),
        gate=SimpleNamespace(is_open=is_gate_open),
    )
    lasting = LastingConditions(power, power.now)
    seen = []
    for now, draw in enumerate(draws):  # noqa: B007
        seen.append({one.kind for one in lasting.update(snapshot())})
    return seen


def test_minute_above_the_budget_is_an_overload_that_names_only_the_offender():
    draws = [16_900] * 75 + [14_000] * 60
    offender = kinds_under_a_peak(draws, is_gate_open=False)
    assert offender[59] == offender[-1] == set()
    assert offender[70] == {"rack_over_budget", "power_cap_ignored"}
    assert offender[85] == {"rack_over_budget"}  # no more jobs need to stop
    assert kinds_under_a_peak(draws, is_gate_open=True)[70] == {"rack_over_budget"}


def test_bursts_within_the_peak_and_the_mean_are_no_overload():
    assert not any(kinds_under_a_peak(([18_500] * 15 + [14_000] * 45) * 3, is_gate_open=False))


def test_static_loads_count_towards_an_overload():
    draws = [15_200] * 75
    assert not any(kinds_under_a_peak(draws, is_gate_open=True))
    assert kinds_under_a_peak(draws, is_gate_open=True, static_watts=500)[70] == {
        "rack_over_budget"
    }
