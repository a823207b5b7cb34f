"""Parses `power_speed_curve`."""

from itertools import pairwise

from esnode.base.inputs.errors import BadValue

POINTS_MAX = 32


def curve_points(text: str | None) -> tuple[tuple[float, float], ...]:
    """Return the points from 0:0 to 1:1, or raise `BadValue`. Empty without a text."""
    if not text:
        return ()
    try:
        cells = (pair.split(":") for pair in text.split(","))
        pairs = [(float(power), float(speed)) for power, speed in cells]
    except ValueError:
        raise BadValue("must be POWER:SPEED pairs, such as 0.4:0.5,0.7:0.9") from None
    if len(pairs) > POINTS_MAX:
        raise BadValue(f"has more than {POINTS_MAX} points")

    # Add the end points, unless the text has them already.
    points = tuple(dict.fromkeys(((0.0, 0.0), *pairs, (1.0, 1.0))))
    is_rising = all(
        power < next_power and speed <= next_speed
        for (power, speed), (next_power, next_speed) in pairwise(points)
    )
    if points[-1] != (1, 1) or not is_rising:
        raise BadValue("must rise from 0:0 to 1:1 in both power and speed")
    return points


def parse_curve(value: object) -> str | None:
    """Validate the setting, which stays text."""
    text = str(value).strip()
    return text if curve_points(text) else None
