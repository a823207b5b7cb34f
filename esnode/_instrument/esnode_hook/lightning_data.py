"""Continues an interrupted epoch of Lightning as if it had not been interrupted.

Lightning restores the number of completed batches, but starts an ordinary DataLoader at its
beginning. A job with one long epoch would train on its first batches after every resume.
"""

from __future__ import annotations

import itertools
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator


def continue_epoch(trainer: Any) -> None:
    """Call this before the first batch after a resume."""
    if not trainer.fit_loop.epoch_loop.batch_progress.is_last_batch:
        # At the end of a restarted epoch, Lightning would not step `ReduceLROnPlateau`, and older
        # versions would step the other schedulers twice.
        trainer.fit_loop._restarting = False
    _skip_trained_batches(trainer)


def _skip_trained_batches(trainer: Any) -> None:
    """Restart the training loader behind the completed batches, without loading those."""
    fetcher = getattr(trainer.fit_loop, "_data_fetcher", None)
    loader = trainer.train_dataloader
    if fetcher is None or not _is_ordinary(loader):
        return
    if trainer.datamodule is not None and trainer.datamodule.state_dict():
        return  # it may restore its position by itself
    batches_count = fetcher.fetched
    if batches_count >= len(loader):
        return
    loader.batch_sampler.sampler = _SkipOnce(loader.batch_sampler, batches_count)
    iter(fetcher)
    fetcher.fetched = batches_count


def _is_ordinary(loader: Any) -> bool:
    """Return whether only PyTorch's own classes, which keep no position, decide the order."""
    data = sys.modules["torch.utils.data"]
    samplers = (data.SequentialSampler, data.RandomSampler, data.DistributedSampler)
    return (
        type(loader) is data.DataLoader
        and type(loader.batch_sampler) is data.BatchSampler
        and type(loader.batch_sampler.sampler) in samplers
    )


class _SkipOnce:
    """Replaces the sampler of a `BatchSampler` until the next pass over it begins."""

    def __init__(self, batch_sampler: Any, batches_count: int) -> None:
        self._batch_sampler = batch_sampler
        self._sampler = batch_sampler.sampler
        self._skipped_count: int = batches_count * batch_sampler.batch_size

    def __len__(self) -> int:
        return len(self._sampler)

    def __iter__(self) -> Iterator[int]:
        self._batch_sampler.sampler = self._sampler
        return itertools.islice(self._sampler, self._skipped_count, None)
