"""Words a gain in the unit of every headline: points, or percent of the uncapped speed."""


def points_text(points: float) -> str:
    """Return a comparison such as `3 points faster than`."""
    if not (count := abs(round(points))):
        return "as fast as with"
    unit = "points" if count > 1 else "point"
    return f"{count} {unit} {'faster' if points > 0 else 'slower'} than with"
