"""Whether a GPU's row is marked as hot."""

from esnode.model.readings.thermal_severity import ThermalLevel


def is_hot(thermal_level: str | None) -> bool:
    """Follow the agent, which knows each model's own limits."""
    return thermal_level in (ThermalLevel.HOT.word, ThermalLevel.CRITICAL.word)
