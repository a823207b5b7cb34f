"""Finds signs that a recording has more GPUs than were read.

An estimate that misses GPUs promises room which the rack does not have, so each sign is a warning.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from esnode.inputs.errors import shortened, shortened_list
from esnode.recordings._log_columns import SEVERAL_GPUS_ADVICE

_INDEX_MAX = 64
"""A higher number is an ID, and says nothing about the number of GPUs."""


def is_twin(name: str, read_names: Iterable[str]) -> bool:
    """Whether a column is named like one that was read, apart from numbers and punctuation."""
    return _letters(name) in set(map(_letters, read_names))


def _letters(name: str) -> str:
    return re.sub(r"[\W\d_]+", "", name.lower())


def unread_columns_warning(read_names: Sequence[str], unread_names: Sequence[str]) -> str:
    """Name the columns that may be the draws of further GPUs."""
    read, unread = (
        shortened_list([shortened(name, 30) for name in names], is_literal=True)
        for names in (read_names, unread_names)
    )
    return (
        f"Only {read} {'was' if len(read_names) == 1 else 'were'} read, and not {unread}. If those "
        f"are more GPUs, this estimate is too low: {SEVERAL_GPUS_ADVICE}."
    )


def missing_gpu_warnings(
    read: Mapping[str, Collection[str]], unread: Mapping[str, Collection[str]]
) -> Iterator[str]:
    """Name the GPUs without a reading, and gaps in the numbering. Both arguments are by node."""
    effect = "GPUs that share the budget but are not counted make this estimate too high."
    names = [f"GPU {gpu} of {node}" for node, gpus in unread.items() for gpu in gpus]
    if names:
        yield f"Left out, for lack of a usable reading: {_listed(names)}. {effect}"
    keys = (key for by_node in (read, unread) for gpus in by_node.values() for key in gpus)
    indexes = {int(key) for key in keys if re.fullmatch("[0-9]{1,2}", key)}
    highest = max(indexes, default=0)
    # Some tools count from 1.
    if highest <= _INDEX_MAX and (skipped := sorted(set(range(1, highest)) - indexes)):
        yield (
            f"The recording has GPU {highest}, but no GPU {_listed(list(map(str, skipped)))}. "
            f"{effect}"
        )


def _listed(names: Sequence[str]) -> str:
    return shortened_list(names, is_literal=True)
