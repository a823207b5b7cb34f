"""Whether a GPU's row is marked as hot."""

from esnode.readings.thermal_severity import ThermalLevel

HOT_CELSIUS = 80
"""Only for agents before 0.9.0, which report no thermal level."""


def is_hot(thermal_level: str | None, celsius: float | None) -> bool:
    """Follow the agent, which knows each model's own limits."""
    if thermal_level is None:
        return (celsius or 0) > HOT_CELSIUS
    return thermal_level in (ThermalLevel.HOT.word, ThermalLevel.CRITICAL.word)
