"""Builds and polls actuators: the state machines that write a node's power cap to its hardware."""

from cluster.power.actuator import Actuator, Effect, WriteCap

SETTLE = 2.0
MAXIMUM = 4000


def made(*, is_gate_open: bool = False, now: float = 0.0) -> Actuator:
    """Return a new actuator, the state machine that writes a node's power cap to its hardware."""
    return Actuator(
        maximum_watts=MAXIMUM, is_gate_open=is_gate_open, now=now, settle_seconds=SETTLE
    )


def settled(watts: int, *, now: float = 10.0) -> Actuator:
    """Return an actuator, the state machine that writes a node's power cap, with this cap in force.

    The hardware has reported the cap for so long that the node's draw must have followed it.
    """
    actuator = made(is_gate_open=True)
    actuator.handle_poll(watts, now - SETTLE - 1.0)
    poll_until(actuator, watts, now - SETTLE)
    poll_until(actuator, watts, now)
    actuator.set_target(watts, now)
    assert actuator.bound_watts(now) == watts
    return actuator


def poll_until(actuator: Actuator, watts: int | None, until: float) -> list[Effect]:
    """Tell the state machine that writes power caps, every 0.2 s, that the hardware has this cap.

    Stop at the time `until`, and return the actions that the state machine requested.
    """
    effects: list[Effect] = []
    at = actuator._polled_seconds
    while at < until:
        at = min(until, at + 0.2)
        effects += actuator.handle_poll(watts, at)
    return effects


def writes(effects: list[Effect]) -> list[int]:
    """Return the watts of each cap that the actuator asked to write."""
    return [one.watts for one in effects if isinstance(one, WriteCap)]
