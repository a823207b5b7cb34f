"""What the agent and the forecast share about held demand. `DemandHold` tracks its inputs."""

RAISE_SECONDS = 3.5
"""How long watts from other nodes take to arrive: peers lower their caps and settle first."""


def held_demand[Watts: (int, float)](
    held_watts: Watts, recent_watts: Watts, tuned_watts: Watts | None
) -> Watts:
    """Return the limit that a device asks for.

    `tuned_watts` is the tuned cap that a device with a process keeps under a peak, and None
    otherwise. The caps total at most the peak, so a held cap is one that no peer can use. Only
    the recent demand is therefore held above that cap.
    """
    if tuned_watts is None:
        return held_watts
    return recent_watts if recent_watts > tuned_watts else tuned_watts
