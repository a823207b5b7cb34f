"""Continues an interrupted epoch of Lightning as if it had not been interrupted.

Lightning restores the number of completed batches. It restores no random number generator, and
starts an ordinary DataLoader at its beginning.

After a resume, the training hook must deliver the batches that an undisturbed run would have seen.
So it saves the states of the random number generators at three moments: when the loader's iterator
is created, before the epoch's first batch, and at the save. A resume restores each state in turn,
and skips the batches that were already trained.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import sys
from typing import TYPE_CHECKING, Any

from .user_code import FRAMEWORKS, package_of

if TYPE_CHECKING:
    from collections.abc import Iterator


class DataPosition:
    """The generators' states from which the order of the present epoch was drawn."""

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer
        self._states: dict[str, Any] = {}

    def before_iterator(self) -> None:
        """Call this before the training loader starts a pass. Its workers' seeds are drawn then."""
        self._states["iterator"] = self._capture()

    def before_first_batch(self) -> None:
        """Call this before an epoch's first batch, with which a sampler draws its order."""
        self._states["first_batch"] = self._capture()

    def state(self) -> dict[str, Any]:
        """Return the state to save."""
        return {**self._states, "now": self._capture()}

    def restore_generators(self, saved: dict[str, Any]) -> None:
        """Put the generators where they were at the save."""
        self._restore(saved["now"])

    def continue_epoch(self, saved: dict[str, Any] | None) -> None:
        """Call this before the first batch after a resume. Only the hook's save has a state."""
        fit_loop = self._trainer.fit_loop
        if not fit_loop.epoch_loop.batch_progress.is_last_batch:
            # At the end of a restarted epoch, Lightning would not step `ReduceLROnPlateau`, and
            # older versions would step the other schedulers twice.
            fit_loop._restarting = False
        if not self._restores_itself():
            self._replay(saved or {})
        if saved is not None:
            self._states = dict(saved)

    def peek(self) -> Any:
        """Return the next batch, in a process that is about to exit. A stream is not read."""
        fetcher = self._trainer.fit_loop._data_fetcher
        if prefetched := getattr(fetcher, "batches", None):
            return prefetched[0]
        return (
            next(fetcher, None) if hasattr(fetcher, "batches") and not self.has_stream() else None
        )

    def has_stream(self) -> bool:
        """Return whether a loader's rows have no indexes."""
        data = sys.modules["torch.utils.data"]
        datasets = [getattr(loader, "dataset", None) for loader in self.loaders()]
        return any(found is None or isinstance(found, data.IterableDataset) for found in datasets)

    def has_custom_sampler(self) -> bool:
        """Return whether the order of the rows may depend on more than the saved generators."""
        known = (*FRAMEWORKS, "lightning_fabric", "builtins")
        return any(
            package_of(type(getattr(loader, name, None))) not in known
            for loader in self.loaders()
            for name in ("sampler", "batch_sampler")
        )

    def loaders(self) -> list[Any]:
        """Return the training loaders."""
        combined = self._trainer.fit_loop._combined_loader
        return [] if combined is None else list(combined.flattened)

    def _restores_itself(self) -> bool:
        """Return whether the script or its loaders restore the position in the data by
        themselves.
        """
        trainer = self._trainer
        return (
            not hasattr(trainer.fit_loop._data_fetcher, "batches")  # the script fetches by itself
            or any(hasattr(loader, "state_dict") for loader in self.loaders())
            or bool(trainer.datamodule is not None and trainer.datamodule.state_dict())
        )

    def _replay(self, saved: dict[str, Any]) -> None:
        """Start the pass again as it started before, and discard the trained batches."""
        fit_loop = self._trainer.fit_loop
        fetcher, loaders = fit_loop._data_fetcher, self.loaders()
        trained_count = fit_loop.epoch_loop.batch_progress.current.ready
        if trained_count >= self._trainer.num_training_batches:
            return
        skipped_count = 0
        if trained_count and len(loaders) == 1 and _has_indexes(loaders[0]):
            skipped_count = trained_count - 1  # fetching the last one makes the sampler draw
            batch_sampler = loaders[0].batch_sampler
            batch_sampler.sampler = _SkipOnce(batch_sampler, skipped_count)
        if self._trainer.current_epoch == 0:
            for loader in loaders:
                if getattr(loader, "persistent_workers", False):
                    loader._iterator = None  # starting the workers draws a seed
        self._restore(saved.get("iterator"))
        iter(fetcher)
        self._restore(saved.get("first_batch"))
        fetcher.fetched += skipped_count
        with contextlib.suppress(StopIteration):
            for _ in range(trained_count - skipped_count):
                next(fetcher)

    def _generators(self) -> list[Any]:
        torch = sys.modules["torch"]
        found = [torch.default_generator]
        for loader in self.loaders():
            sampler = getattr(getattr(loader, "batch_sampler", None), "sampler", None)
            sampler = sampler.sampler if isinstance(sampler, _SkipOnce) else sampler
            found += [getattr(owner, "generator", None) for owner in (loader, sampler)]
        return [generator for generator in found if isinstance(generator, torch.Generator)]

    def _capture(self) -> dict[str, Any]:
        device = self._trainer.strategy.root_device
        numpy = sys.modules.get("numpy")
        return {
            "python": random.getstate(),
            "numpy": numpy and numpy.random.get_state(),
            "torch": [generator.get_state() for generator in self._generators()],
            "cuda": sys.modules["torch"].cuda.get_rng_state(device)
            if device.type == "cuda"
            else None,
        }

    def _restore(self, state: dict[str, Any] | None) -> None:
        if state is None:
            return
        random.setstate(state["python"])
        if state["numpy"] is not None:
            sys.modules["numpy"].random.set_state(state["numpy"])
        for generator, generator_state in zip(self._generators(), state["torch"]):
            generator.set_state(generator_state)
        device = self._trainer.strategy.root_device
        if state["cuda"] is not None and device.type == "cuda":
            sys.modules["torch"].cuda.set_rng_state(state["cuda"], device)


def _has_indexes(loader: Any) -> bool:
    """Return whether batches can be skipped without loading them."""
    data = sys.modules["torch.utils.data"]
    return (
        type(loader) is data.DataLoader
        and type(loader.batch_sampler) is data.BatchSampler
        and not isinstance(loader.dataset, data.IterableDataset)
    )


class _SkipOnce:
    """Replaces the sampler of a `BatchSampler` until the next pass over it begins."""

    def __init__(self, batch_sampler: Any, batches_count: int) -> None:
        self.sampler = batch_sampler.sampler
        self._batch_sampler = batch_sampler
        self._skipped_count: int = batches_count * batch_sampler.batch_size

    def __len__(self) -> int:
        return len(self.sampler)

    def __iter__(self) -> Iterator[int]:
        self._batch_sampler.sampler = self.sampler
        return itertools.islice(self.sampler, self._skipped_count, None)
