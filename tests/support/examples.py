"""Scales a property test's examples with the Hypothesis profile."""

from hypothesis import settings

FULL_EXAMPLES = 100


def examples(count):
    """Return the number of examples for a property test: `count` under the full Hypothesis profile,
    and fewer in the quick test run.
    """
    return max(5, count * settings().max_examples // FULL_EXAMPLES)
