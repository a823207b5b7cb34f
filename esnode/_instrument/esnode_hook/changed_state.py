"""Saves the numbers that training has changed, restores them, and names all other changes.

A framework's checkpoint holds the model and the optimizer. Training may also change a reference
model, a buffer of samples or a counter. The hook compares every *slot* that training can reach (see
`reachable_state`) before training and at a save. It restores numbers, tensors and generators.
A flag, a text or a set may stand for something that the new process lacks, so it is only compared,
unless the script's code shows otherwise (see `guards`).

To *name* a slot is to make the verdict `approximate`, and to warn if it differs after a resume. An
*unknown call* is any call other than arithmetic, a layer, `backward()`, `step()`, a change of a
tensor or collection, copying or loading weights, printing, logging, `save_image`, or a function of
the script that does only those. The hook cannot tell whether such a call must be repeated.

Restored:

- Numbers, tensors, arrays, generators, collections of those, and tensors in a `functools.cache`.
  What training changed in place is restored in place, so shared memory stays shared.
- `requires_grad`, a layer's mode, a Transformers configuration or Python tokenizer, and a flag,
  string or set that the script changes without an unknown call, as in
  `if step == 100: model.phase = "tune"`.
- A number that the script overwrites when it resumes, as in `self.start = state.global_step`.

Restored and named, because the hook does not repeat the call:

- A flag, string or set that is changed beside an unknown call, if no function with such a call
  reads it.
- A number on which an unknown call depends, as in `if loss < self.best: upload()`. A counter that
  decides when the call is made, as in `if n % 10 == 0: connect()`, is not restored if its function
  makes another unknown call.

Only named. A block whose variables are not restored runs again, as under the framework's resume:

- Other flags, strings and sets, with the other variables of the `if` statement that sets them; a
  number that guards a first use, as in `if self.calls == 0: wandb.init()`; the monotonic clock.
- Objects, gradient hooks and views that training has created, sharded tensors, a second optimizer.
  If an object lacks another object, its other attributes are not restored either.
- A deleted attribute, an environment variable that the script sets, other caches of its functions,
  and an unknown call at one step or epoch, as in `if state.global_step == 100: library.call()`.
- Whatever may have changed unseen: iterators, queues with unfinished items, files open for reading,
  objects of compiled extensions, a collection of more than 1,024 objects, and a value above 8 KiB
  whose items the script assigns.

Each process keeps its own times, log files, progress bars and loggers. So it does strings, and
integers from 1,024 on, that only the start of training sets, such as a port. Such an integer of the
script is named, or restored if it is set without an unknown call.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import json
import zipfile
from typing import TYPE_CHECKING, Any, NamedTuple

from . import plain_data
from .reachable_state import (
    DATA,
    FOREIGN,
    OBJECT,
    PROCESS,
    RESOURCE,
    UNKNOWN,
    WEIGHTS,
    Slot,
    name_of,
    script_of,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

_INDEX = "index.json"
_KEPT = "kept.json"
"""By slot, the positions of the parts that training has not replaced. 0.8.0 did not write this."""
STORED_BYTES_MAX = 256 << 20
"""The limit of the stored values, beside twice the model's size. A cache must not delay a save."""
_CLASS_DIGEST = type.__name__
_PORT_MIN = 1024
_SMALL_BYTES_MAX = 1024
_ABSENT = Slot(DATA, repr(None), "")
_DELETED = Slot(FOREIGN, "deleted", "")


class _Entry(NamedTuple):
    """A changed slot, as the file has it."""

    kind: str
    digest: str
    owner: str
    member: str | None = None
    """The file's member with the value. Slots that hold the same object share it."""
    is_same_object: bool = False


class ChangedState:
    """The state of one training call in one rank. Create this before the framework resumes."""

    def __init__(self, walk: Callable[[], dict[str, Slot]]) -> None:
        self._walk = walk
        self._initial = self._started = self._snapshot()
        self._restored: set[str] = set()
        self._unpicklable: set[str] = set()
        self._unconfirmed: dict[str, _Entry] = {}
        """The slots that differed from the checkpoint after the restore."""
        self._before_skipped: dict[str, Slot] = {}
        self._after_skipped: dict[str, Slot] = {}

    def begin_skipped_part(self) -> None:
        """Call this before a part of the start-up that a resume skips, such as a sanity check."""
        self._before_skipped = self._snapshot()

    def end_skipped_part(self) -> None:
        """Call this after that part. Its changes then count as changes by training."""
        self._after_skipped = self._snapshot()

    def end_start_up(self) -> None:
        """Note the state before the first epoch, as far as every attempt reaches it by itself."""
        if self._started is not self._initial:
            return
        self._started = self._snapshot()
        for path, slot in self._after_skipped.items():
            if not slot.equals(self._started.get(path)):
                continue  # the rest of the start-up has set it
            if path in self._before_skipped:
                self._started[path] = self._before_skipped[path]
            else:
                del self._started[path]
        self._before_skipped, self._after_skipped = {}, {}

    def write(self, file: Path, *, only_compared: Collection[str] = ()) -> None:
        """Store what has changed. The roots in `only_compared` get digests, but no values."""
        slots = self._walk()
        changed = self._changed(slots)
        storable = self._storable(changed, slots)
        kept = {path: self._kept(path, slot) for path, slot in changed.items()}
        members: dict[int, str] = {}
        entries = {}
        with zipfile.ZipFile(file, "w") as archive:
            for path, slot in changed.items():
                is_stored = path in storable and slot.root not in only_compared
                if is_stored and id(slot.value) not in members:
                    members[id(slot.value)] = name = str(len(members))
                    with archive.open(name, "w", force_zip64=True) as content:
                        if not plain_data.dump(slot.value, content):
                            self._unpicklable.add(path)
                member = members[id(slot.value)] if is_stored else None
                entries[path] = _Entry(slot.kind, slot.digest, slot.owner, member, "" in kept[path])
            archive.writestr(_INDEX, json.dumps(entries))
            archive.writestr(_KEPT, json.dumps(kept))

    def restore(self, file: Path, *, sources: Collection[str] = ()) -> None:
        """Put the stored values back. Call this at the point of the loop where they were saved.

        The roots in `sources` keep what only a resume sets, such as a number of rows to skip.
        """
        slots = self._walk()
        with zipfile.ZipFile(file) as archive:
            entries = {
                path: _Entry(*fields)
                for path, fields in json.loads(archive.read(_INDEX)).items()
                if slots.get(path, _ABSENT).kind != PROCESS
            }
            is_current = _KEPT in archive.namelist()
            kept = json.loads(archive.read(_KEPT)) if is_current else {}
            values: dict[str | None, Any] = {}
            restorable = []
            for path, entry in entries.items():
                slot = slots.get(path, _ABSENT)
                with contextlib.suppress(Exception):  # the comparison below names the slot
                    if entry.member is not None and entry.member not in values:
                        with archive.open(entry.member) as content:
                            values[entry.member] = plain_data.Loader(content, slot.value).load()
                    # This start-up may have set other flags, and 0.8.0 has stored all flags.
                    flags = plain_data.flags(values[entry.member])
                    if slot.flags in (None, flags) or (kept and slot is _ABSENT):
                        restorable.append(path)
        # As in `self.start = state.global_step`, which had left the first attempt's 0 unchanged.
        for path in self._changed_by_resume(slots, sources) - entries.keys() if is_current else ():
            initial = self._initial[path]
            entries[path] = _Entry(DATA, initial.digest, initial.owner, member=path)
            values[path], kept[path] = copy.copy(initial.value), self._kept(path, slots[path])
            restorable.append(path)
        weights = {part.memory for s in slots.values() if s.kind == WEIGHTS for part in s.parts}
        withheld = _dependants(entries, restorable, slots, slots)
        for path in sorted(restorable, key=lambda path: not entries[path].is_same_object):
            entry = entries[path]
            if path not in withheld:
                with contextlib.suppress(Exception):
                    values[entry.member] = _put(
                        path, entry, values[entry.member], slots, kept, weights
                    )
        self._restored = set(entries)
        self._unconfirmed = _differing(entries, self._walk())

    def missing_names(self) -> list[str]:
        """Return the variables that had a value at the save, and have none after the restore."""
        slots = self._walk() if self._unconfirmed else {}
        paths = (p for p in self._unconfirmed if slots.get(p, _ABSENT).digest == _ABSENT.digest)
        return sorted(set(map(name_of, paths)))

    def lost(self, *, replayed: Collection[str] = ()) -> list[str]:
        """Return the paths of the state that the restore has left different.

        Call this after the first step, if there is one: that step creates again whatever the
        script creates at its first use. Unreadable state in the `replayed` roots does not count.
        """
        unconfirmed, self._unconfirmed = self._unconfirmed, {}
        found = _differing(unconfirmed, self._walk()) if unconfirmed else {}
        return _shortest(
            path
            for path, entry in found.items()
            if entry.kind not in (RESOURCE, PROCESS)
            and not (entry.kind == UNKNOWN and path.startswith(tuple(replayed)))
        )

    def unrestorable(self, *, only_compared: Collection[str] = ()) -> list[str]:
        """Return the paths of the state that a resume would lose, or that the hook cannot read."""
        slots = self._walk()
        changed = self._changed(slots)
        storable = self._storable(changed, slots)
        storable -= _dependants(changed, storable, self._started, slots)
        differing = _differing(changed, self._started)
        lost = [
            path
            for path, slot in changed.items()
            if (path in differing or (slot.kind == DATA and not slot.equals(self._started[path])))
            and (path not in storable or slot.root in only_compared)
            and slot.kind not in (RESOURCE, PROCESS)
            and (slot.kind != WEIGHTS or path not in self._started)
        ]
        script = script_of(slots)
        # These are restored, and so the new process may never have the effect.
        deciding = script.deciding_names()
        lost += (path for path in storable & differing.keys() if name_of(path) in deciding)
        # The sample of a large value can miss a change of single items.
        indexed = script.indexed_names()
        for path in slots.keys() - changed.keys():
            if name_of(path) in indexed and slots[path].size_bytes > plain_data.HASHED_BYTES_MIN:
                lost.append(path)
        beside_effects = script.assigned - script.plain
        for path, slot in changed.items():
            if name_of(path) in beside_effects:
                # A restored flag does not repeat the effect, and a large integer may be no port.
                is_flag = slot.flags is None and path in differing and plain_data.flags(slot.value)
                if is_flag or (slot.kind == PROCESS and type(slot.value) is int):
                    lost.append(path)
        return _shortest(lost) + script.single_effects()

    def weights_set_by_start_up(self) -> list[str]:
        """Return the weights that a resumed start-up would overwrite after they are loaded."""
        return _shortest(
            path
            for path, slot in self._initial.items()
            if slot.kind == WEIGHTS
            and self._kept(path, slot)
            and not slot.equals(self._started[path])
        )

    def beside_model(self) -> list[str]:
        """Return the paths of the changed data that a framework's checkpoint does not hold."""
        slots = self._walk()
        held = {id(value) for value in slots["model"].value.state_dict(keep_vars=True).values()}
        return _shortest(
            path
            for path, slot in self._changed(slots).items()
            if slot.kind not in (OBJECT, RESOURCE, PROCESS)
            and path in self._initial
            and id(slot.value) not in held
            and not path.endswith(".training")
            and not path.startswith(("optimizer", "scheduler", "trainer.lr_scheduler"))
        )

    def _snapshot(self) -> dict[str, Slot]:
        """List the slots without their larger values, which training must be able to free."""
        return {
            path: slot._replace(
                value=copy.copy(slot.value) if _is_small(slot) else None, assign=None
            )
            for path, slot in self._walk().items()
        }

    def _changed_by_resume(self, slots: dict[str, Slot], sources: Collection[str]) -> set[str]:
        """Return the paths of the script's variables that can return to their initial values."""
        assigned = script_of(slots).assigned
        return {
            path
            for path, initial in _differing(self._initial, slots).items()
            if name_of(path) in assigned
            and (initial.value is not None or initial.digest == _ABSENT.digest)
            and initial.root not in sources
            and path in slots
            and slots[path].kind == DATA
            and slots[path].flags in (None, initial.flags)
        }

    def _changed(self, slots: dict[str, Slot]) -> dict[str, Slot]:
        changed = {}
        calculated = script_of(slots).plain
        for path, slot in slots.items():
            started = self._started.get(path)
            initial = self._initial.get(path) if slot.root in self._initial else started
            if path in self._restored or not (slot.equals(initial) and slot.equals(started)):
                # Such as a temporary folder or a port, which the next start-up chooses again.
                is_label = isinstance(slot.value, plain_data.TEXTS) or (
                    type(slot.value) is int
                    and slot.value >= _PORT_MIN
                    and name_of(path) not in calculated
                )
                is_own = is_label and slot.equals(started)
                changed[path] = slot._replace(kind=PROCESS) if is_own else slot
        for path in (self._initial.keys() & self._started.keys()) - slots.keys():
            if self._started[path].kind not in (RESOURCE, PROCESS):
                changed[path] = _DELETED
        return changed

    def _kept(self, path: str, slot: Slot) -> list[str]:
        before = {(part.position, part.address) for part in self._started.get(path, _ABSENT).parts}
        return [part.position for part in slot.parts if (part.position, part.address) in before]

    def _storable(self, changed: dict[str, Slot], slots: dict[str, Slot]) -> set[str]:
        """Return the paths of the data that is safe to restore and fits the limit."""
        holders = collections.defaultdict(set)
        written = set()
        for path, slot in slots.items():
            if path in changed or slot.kind != DATA:
                kept = set(self._kept(path, slot))
                for part in slot.parts:
                    holders[part.memory].add(id(slot.value))
                    if part.writes_count or part.position in kept:
                        written.add(part.memory)
        shared = {memory for memory in written if memory and len(holders[memory]) > 1}

        model_bytes = sum(slot.size_bytes for slot in slots.values() if slot.kind == WEIGHTS)
        free_bytes = STORED_BYTES_MAX + 2 * model_bytes
        paths = set()
        for path, slot in sorted(changed.items(), key=lambda pair: pair[1].size_bytes):
            kept = set(self._kept(path, slot))
            if (
                slot.kind == DATA
                and slot.flags in (None, self._started.get(path, _ABSENT).flags)
                and slot.size_bytes <= free_bytes
                # A copy of a view that training has created would no longer follow its original.
                and all(part.position in kept or part.memory not in shared for part in slot.parts)
            ):
                free_bytes -= slot.size_bytes
                paths.add(path)
        return paths - self._unpicklable


def saved_weights(file: Path) -> dict[str, str]:
    """Return the digests of the weights that had changed when `ChangedState.write` ran, by path."""
    with zipfile.ZipFile(file) as archive:
        entries = {
            path: _Entry(*fields) for path, fields in json.loads(archive.read(_INDEX)).items()
        }
    return {path: entry.digest for path, entry in entries.items() if entry.kind == WEIGHTS}


def _is_small(slot: Slot) -> bool:
    """Return whether a slot has a scalar, or a short list or dictionary of scalars."""
    is_flat = len(slot.parts) == (1 if type(slot.value) in (list, dict) else 0)
    return slot.kind == DATA and is_flat and slot.size_bytes <= _SMALL_BYTES_MAX


def _put(
    path: str,
    entry: _Entry,
    value: Any,
    slots: dict[str, Slot],
    kept: dict[str, Any],
    weights: set[int],
) -> Any:
    """Give a slot its saved value, and return the object that the slot then holds.

    Where `kept` does not say which parts to write, the memory of the `weights` is spared.
    """
    slot = slots.get(path)
    if slot is None:  # an attribute that training has added
        name = path.removeprefix(f"{entry.owner}.")
        if name.isidentifier():
            vars(slots[entry.owner].value)[name] = value
        return value
    positions = dict.fromkeys(kept.get(path, ()), True)
    if slot.assign is None or (not kept and (entry.is_same_object or slot.digest == entry.digest)):
        positions = {part.position: part.memory not in weights for part in slot.parts}
    value = plain_data.merge(slot.value, value, positions)
    if value is not slot.value and slot.assign is not None:
        slot.assign(value)
    return value


def _dependants(
    saved: dict[str, Any],
    restorable: Collection[str],
    present: dict[str, Slot],
    slots: dict[str, Slot],
) -> set[str]:
    """Return the slots to leave alone, because they belong to state that is not restored.

    A restored counter would keep its object from opening a file again. And a rate that is halved
    once, under a flag, would be halved twice. A missing class, such as a named tuple's type, is
    not an object in that sense: it holds no state.
    """
    owners: set[str] = set()
    names = set()
    for path in _differing(saved, present).keys() - restorable:
        entry = saved[path]
        if entry.kind in (OBJECT, RESOURCE) and entry.digest != _CLASS_DIGEST:
            owners.update((path, owner := entry.owner))
            while owner in slots and (owner := slots[owner].owner):
                owners.add(owner)
        elif entry.kind != PROCESS or present.get(path, _ABSENT).digest == _ABSENT.digest:
            names.add(name_of(path))
    tied = script_of(slots).tied_names(names)
    return {path for path in restorable if saved[path].owner in owners or name_of(path) in tied}


def _differing(saved: dict[str, Any], slots: dict[str, Slot]) -> dict[str, Any]:
    return {
        path: entry
        for path, entry in saved.items()
        if entry.kind == UNKNOWN or slots.get(path, _DELETED).digest != entry.digest
    }


def _shortest(paths: Iterable[str]) -> list[str]:
    """Leave out the paths that lie below another."""
    found: list[str] = []
    for path in sorted(set(paths)):
        if not found or not path.startswith((f"{found[-1]}.", f"{found[-1]}[")):
            found.append(path)
    return found
