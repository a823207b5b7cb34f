"""Gives a script that sets no seed the same random numbers in its next attempt.

Such a script would otherwise split its data differently after a resume, and validate on rows that
it has trained on. Python's `random` is left alone, because scripts draw unique names from it.
"""

from __future__ import annotations

import functools
import os
from typing import Any

from . import call_matching, evidence, job_notes
from .random_weights import CHOSEN_SEED_MAX
from .settings import read_settings

_RANK_VARIABLES = ("RANK", "LOCAL_RANK", "NODE_RANK", "SLURM_PROCID")


@functools.cache
def process_seed() -> tuple[str, int]:
    """Return a name that this process has in every attempt, and the seed of its generators.

    The name combines the command line with the process's ranks. The seed is the one that the
    process of that name had when its training call was interrupted, if `claim_seed` finds one.
    Otherwise it is drawn at random.
    """
    name, earlier_seed = "", None
    if settings := read_settings():
        try:
            # The hash masks times since the job began, which differ between attempts.
            began_unix_seconds = job_notes.began_unix_seconds(settings)
            ranks = [os.environ.get(variable, "") for variable in _RANK_VARIABLES]
            name = "-".join([evidence.command_line_hash(began_unix_seconds), *ranks])
            earlier_seed = call_matching.claim_seed(settings, name)
        except OSError:
            pass  # the first training call reports an unusable folder

    # `earlier_seed or (CHOSEN_SEED_MAX + random)`: the offset puts a new seed above all that people
    # choose, which is how `random_weights.is_unseeded` recognizes it. Seven random bytes keep the
    # sum within PyTorch's 64 bits.
    return name, earlier_seed or CHOSEN_SEED_MAX + int.from_bytes(os.urandom(7), "big")


def seed_numpy(module: Any) -> None:
    """Seed the global generator of the module `numpy.random`, which has just been imported."""
    # NumPy takes only 32-bit words. `CHOSEN_SEED_MAX` is 2**32, so it also serves as the word size:
    # `divmod` gives the seed's high word and its low word.
    module.seed(divmod(process_seed()[1], CHOSEN_SEED_MAX))


def seed_torch(torch: Any) -> None:
    """Seed the CPU generator of `torch`, which has just been imported."""
    torch.default_generator.manual_seed(process_seed()[1])
