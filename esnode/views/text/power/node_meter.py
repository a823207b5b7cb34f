"""Says what the agent has learned about its node meter, and whether a peak would gain."""

from esnode.base.text import watts_text
from esnode.model.documents.power import NodeMeterStatus

_NOISY_RATIO = 0.02


def describe_timing(meter: NodeMeterStatus) -> str:
    """Return the meter's period, delay and noise, or why it cannot be used."""
    if meter["problem"]:
        return meter["problem"]
    period = meter["period_seconds"]
    delay = meter["delay_seconds"]
    noise = meter["noise_ratio"]
    parts = [
        "period unknown" if period is None else f"a new reading every {period:.0f} s",
        "delay unknown" if delay is None else f"about {delay:.0f} s behind the GPUs",
    ]
    if noise is not None and noise >= _NOISY_RATIO and delay is not None:
        parts.append(f"noise {noise:.0%}")
    return f"{meter['source']}: {', '.join(parts)}"


def describe_peak_gain(meter: NodeMeterStatus) -> str:
    """Return whether a budget with `--peak` would let this node do more work."""
    unused = meter["unused_reserve_watts"]
    if meter["problem"]:
        return "at full load, a peak would not gain on this node unless its rack has a meter"
    if unused is None:
        return (
            "whether a peak would gain is unknown until the GPUs' load has changed a few times; "
            "`esnode power calibrate --self-test` does that"
        )
    if not unused:
        return "a peak would gain only while some GPUs draw less than their limits"
    return (
        f"a peak would gain: at full load, up to {watts_text(unused)} of this node's reserve is "
        "unused"
    )
