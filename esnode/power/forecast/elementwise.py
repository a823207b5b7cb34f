"""Minima and maxima of lists of watts, for the inner loops of a prediction.

A comparison is several times faster than a call of `min` or `max`. An array library is no option,
because agents run the same model, and must stay small.
"""

from collections.abc import Iterable


def minima(first: Iterable[float], second: Iterable[float]) -> list[float]:
    """Return the lower value of each pair."""
    return [one if one < other else other for one, other in zip(first, second, strict=True)]


def maxima(first: Iterable[float], second: Iterable[float]) -> list[float]:
    """Return the higher value of each pair."""
    return [one if one > other else other for one, other in zip(first, second, strict=True)]


def at_most(values: Iterable[float], bound: float) -> list[float]:
    """Lower each value to the bound."""
    return [value if value < bound else bound for value in values]


def at_least(values: Iterable[float], bound: float) -> list[float]:
    """Raise each value to the bound."""
    return [value if value > bound else bound for value in values]
