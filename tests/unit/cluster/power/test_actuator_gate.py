"""A node lets jobs start only while its power cap is in force.

This check is called the power gate.
"""

import pytest

from cluster.power.actuator import TRIES_MAX, GateClosed, GateOpened
from tests.support.harness.power.actuator_bench import MAXIMUM, made, poll_until, settled


def test_the_gate_opens_only_once_the_cap_is_set_and_has_settled() -> None:
    actuator = made()
    actuator.handle_poll(MAXIMUM, 0.0)

    asked = actuator.set_target(500, 0.0)
    written = actuator.handle_write_result(500, 0.1)
    early = poll_until(actuator, 500, 2.05)
    due = poll_until(actuator, 500, 2.15)

    assert [GateOpened() in one for one in (asked, written, early, due)] == [
        False, False, False, True,
    ]  # fmt: skip


def test_gate_stays_closed_without_a_target_cap() -> None:
    actuator = made()
    actuator.handle_poll(100, 0.0)

    assert actuator.advance(100.0) == []
    assert not actuator.view(100.0).is_gate_open


@pytest.mark.parametrize(
    ("read", "words"),
    [pytest.param(900, "rejects a lower power cap", id="it refuses"),
     pytest.param(None, "rejects a lower power cap", id="nobody knows")],
)  # fmt: skip
def test_the_gate_closes_when_the_cap_cannot_be_brought_down(read: int | None, words: str) -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)

    reported = [actuator.handle_write_result(read, 10.0) for _ in range(TRIES_MAX)]

    closed = [one for one in reported[-1] if isinstance(one, GateClosed)]
    assert [
        one for effects in reported[:-1] for one in effects if isinstance(one, GateClosed)
    ] == []
    assert len(closed) == 1
    assert words in closed[0].reason


def test_gate_does_not_flap_when_a_refused_target_is_withdrawn() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    for _ in range(TRIES_MAX):
        actuator.handle_write_result(900, 10.0)
    assert not actuator.view(10.0).is_gate_open

    effects = [*actuator.set_target(900, 10.1)]
    for tenth in range(50):
        effects += actuator.handle_poll(900, 10.2 + tenth / 10)

    assert [one for one in effects if isinstance(one, GateOpened | GateClosed)] == [GateOpened()]


def test_actuator_view_reports_full_state() -> None:
    actuator = settled(900)
    actuator.set_target(500, 10.0)
    actuator.handle_write_result(500, 10.1)

    view = actuator.view(10.2)

    assert (view.wanted_watts, view.in_force_watts, view.bound_watts) == (500, 500, 900)
    assert (view.is_gate_open, view.is_refusing, view.is_settled) == (True, False, False)
    poll_until(actuator, 500, 12.2)
    assert actuator.view(12.2).is_settled


@pytest.mark.parametrize(
    ("watts", "is_shut"),
    [pytest.param(900, False, id="our own"), pytest.param(950, True, id="somebody else's")],
)
def test_unexpected_increase_closes_gate_unless_it_is_own_late_write(
    watts: int, is_shut: bool
) -> None:
    actuator = settled(500)
    actuator.set_target(900, 10.0)
    actuator.handle_write_result(900, 10.1)
    actuator.set_target(500, 10.5)
    actuator.handle_write_result(500, 10.6)

    effects = actuator.handle_poll(watts, 10.8)

    assert any(isinstance(one, GateClosed) for one in effects) == is_shut
