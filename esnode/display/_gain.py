"""Words a gain in the unit of every headline: points, or percent of the uncapped speed."""


def points_text(points: float) -> str:
    """Return a comparison such as `3 points faster than`."""
    if not (count := abs(round(points))):
        return "as fast as with"
    return f"{count} point{'s' * (count > 1)} {'faster' if points > 0 else 'slower'} than with"
