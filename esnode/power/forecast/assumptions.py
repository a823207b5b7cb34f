"""Ratios that both the agent and the forecast assume about hardware."""

IDLE_RATIO = 0.193
"""Draw below this part of a GPU's maximum limit does no work: 135 W on an H100."""
SUPPLY_EFFICIENCY_RATIO = 0.92
"""The default: the 80 PLUS Platinum minimum at half load."""
