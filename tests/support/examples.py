"""Scales a property test's examples with the Hypothesis profile."""

from hypothesis import settings

FULL_EXAMPLES = 100


def examples(count):
    """Return `count` at full strength, and fewer in the plain quick tier."""
    return max(5, count * settings().max_examples // FULL_EXAMPLES)
