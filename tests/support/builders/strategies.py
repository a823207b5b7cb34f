"""Hypothesis strategies that several property tests use."""

from functools import cache

from hypothesis import strategies as st


@cache
def optional(strategy):
    """`st.none() | strategy`, built once: Hypothesis validates every new union, which is slow."""
    return st.none() | strategy
