"""Finds signs that a recording has more GPUs than were read.

An estimate that misses GPUs promises room which the rack does not have, so a GPU that is
known to exist counts as fully busy. A weaker sign is a warning.
"""

import re
from collections.abc import Collection, Mapping, Sequence

from esnode.base.inputs.errors import shortened, shortened_list
from esnode.power.recordings.log_columns import SEVERAL_GPUS_ADVICE
from esnode.power.recordings.plausibility import names_other_load
from esnode.power.recordings.wandb import is_statistic, metric_of

POWER_WORD = re.compile(r"power|pwr|watt|draw|[\W_][mk]?w\W?$", re.IGNORECASE)
# The index must end a word: `GPU 8-pin` and `GPU 12V` are supply rails.
_GPU_INDEX = re.compile(r".*gpu[ #_.]?([0-9]{1,2})(?:[ _./:].*)?", re.IGNORECASE)
_INDEX_MAX = 64
"""A higher number is an ID, and says nothing about the number of GPUs."""


def possible_gpu_columns(
    unread_names: Sequence[str],
    read_names: Sequence[str],
    read_indexes: Collection[str],
    *,
    is_chosen: bool,
) -> list[str]:
    """Return the unread columns that may belong to further GPUs.

    `read_indexes` are those in the names that were read. `is_chosen` means that the user had to
    pick the draw's column, so the names of other GPUs' columns follow no known pattern.
    """
    read_forms = set(map(_letters, read_names))
    read_metrics = set(filter(None, map(metric_of, read_names)))
    shown_indexes = {*read_indexes, *filter(None, map(_index_of, unread_names))}

    def may_be_gpu(name: str) -> bool:
        if is_statistic(name) or metric_of(name) in read_metrics:  # a copy of another column
            return False
        if _letters(name) in read_forms:
            # Beside `power0` and `power1`, `power` is their total. Beside `power.1`, it is GPU 0.
            return "0" not in read_indexes or any(map(str.isdigit, name))
        index = _index_of(name)
        if index in read_indexes:
            return False
        if index and len(shown_indexes) > 1:
            return True
        is_draw = bool(POWER_WORD.search(name)) and not names_other_load(name)
        return is_draw and is_chosen and len(read_names) == 1

    return list(filter(may_be_gpu, unread_names))


def _letters(name: str) -> str:
    return re.sub(r"[\W\d_]+", "", name.lower())


def _index_of(name: str) -> str:
    return str(int(found[1])) if (found := _GPU_INDEX.fullmatch(name)) else ""


def unread_columns_warning(read_names: Sequence[str], unread_names: Sequence[str]) -> str:
    """Name the columns that may belong to further GPUs."""
    read, unread = (_listed(list(map(shortened, names))) for names in (read_names, unread_names))
    return (
        f"Only {read} {'was' if len(read_names) == 1 else 'were'} read, and not {unread}. If those "
        f"are more GPUs, this estimate is too high: {SEVERAL_GPUS_ADVICE}."
    )


def missing_gpus(
    read: Mapping[str, Collection[str]],
    unread: Mapping[str, Collection[str]],
    stated_count: int,
    parts: Collection[str],
) -> dict[str, list[str]]:
    """Return the positions of the GPUs that exist but have no reading, by node.

    Those are the `unread` ones, any gap in the numbering that all nodes share, and as many more as
    the largest nodes lack of a log's `stated_count`. `parts` are the positions of partitions and
    dies whose draw another GPU reports.
    """
    known = {node: {*positions, *unread.get(node, ())} for node, positions in read.items()}
    indexes = {
        node: {int(key) for key in keys if re.fullmatch("[0-9]{1,2}", key)}
        for node, keys in known.items()
    }
    seen = {index for own in indexes.values() for index in own}
    first = 1 if 1 in seen else 0  # some tools count from 1
    for node, own in indexes.items():
        if (highest := max(own, default=0)) <= _INDEX_MAX:
            known[node] |= {str(index) for index in range(first, highest) if index not in seen}
    largest_count = max(map(len, known.values()))
    for positions in known.values():
        if len(positions) == largest_count:
            unused = [str(index) for index in range(stated_count) if str(index) not in positions]
            positions.update(unused[: max(0, stated_count - largest_count)])
    missing = {node: sorted(known[node] - {*read[node], *parts}) for node in read}
    return {node: positions for node, positions in missing.items() if positions}


def missing_gpus_warning(missing: Mapping[str, Collection[str]]) -> str:
    """Name the GPUs that `missing_gpus` has found."""
    names = [f"GPU {gpu} of {node}" for node, gpus in missing.items() for gpu in gpus]
    return f"Full load assumed for {_listed(names)}: no usable reading."


def _listed(names: Sequence[str]) -> str:
    return shortened_list(names, is_literal=True)
