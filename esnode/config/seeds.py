"""Check the entries of `cluster_seeds`.

A malformed entry does not stop the agent, which may have other seeds and a budget to enforce.
"""

from collections.abc import Iterable

from cluster.base.errors import Malformed
from cluster.identity.tokens import parse_seed


def check_seeds(entries: Iterable[str]) -> tuple[list[str], list[str]]:
    """Return the usable addresses, and a warning for each other entry."""
    seeds = []
    warnings = []
    for entry in entries:
        try:
            seeds.append(parse_seed(entry))
        except Malformed as error:
            warnings.append(f"cluster_seeds: {error}")
    return seeds, warnings
