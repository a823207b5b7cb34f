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
- The `lazy import`s that training has run. All data behind them counts as changed, because its
  earlier values are unknown.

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
import types
import zipfile
from typing import TYPE_CHECKING, Any, NamedTuple

from . import lazy_imports, plain_data
from .digest import base_names
from .inspection import is_instance, is_module
from .reachable_state import (
    DATA,
    FOREIGN,
    OBJECT,
    PARAMETER_ELEMENTS,
    PROCESS,
    RESOURCE,
    UNKNOWN,
    WEIGHTS,
    Slot,
    name_of,
    script_of,
)
from .state_file import INDEX, KEPT, PENDING_IMPORTS, Entry, read_entries

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

STORED_BYTES_MAX = 256 << 20
"""The limit of the stored values, beside twice the model's size. A cache must not delay a save."""
TRAINING_BYTES_MAX = 4 << 30
"""That limit while no weight has changed, so that these values are all that training has made."""
_CLASS_DIGEST = type.__name__
_FRAMEWORK_ROOTS = ("optimizer", "scheduler", "trainer.lr_scheduler")
_PORT_MIN = 1024
_SMALL_BYTES_MAX = 1024
_ABSENT = Slot(DATA, repr(None), "")
_DELETED = Slot(FOREIGN, "deleted", "")


class Omissions(NamedTuple):
    """The paths of the state that a save at the present step would not bring back."""

    unrestorable: list[str]
    """All that a resume would lose, or that the hook cannot check."""
    left_out: list[str]
    """Those that may hold what training has learned: no flags, and no positions in the data."""
    too_large: list[str]
    """Those that only the size limit excludes."""


class ChangedState:
    """The state of one training call in one rank. Create this before the framework resumes."""

    def __init__(self, walk: Callable[[], dict[str, Slot]]) -> None:
        self._walk = walk
        self._initial = self._started = self._snapshot()
        self._restored: set[str] = set()
        self._unpicklable: set[str] = set()
        self._unconfirmed: dict[str, Entry] = {}
        """The slots that differed from the checkpoint after the restore."""
        self._before_skipped: dict[str, Slot] = {}
        self._after_skipped: dict[str, Slot] = {}
        self.is_the_training = False
        """No weight has changed, so this state is all that training has made."""
        self.overwritten: set[str] = set()
        """The slots to which `restore` has given another value."""
        self.not_restored: list[str] = []
        """The slots whose stored value the last `restore` could not load, or has withheld."""

    def has_changed_weights(self) -> bool:
        """Return whether a weight may have changed since the first epoch of this attempt began."""
        weights = ((path, slot) for path, slot in self._walk().items() if slot.kind == WEIGHTS)
        return any(_may_differ(slot, self._started.get(path)) for path, slot in weights)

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
        storable, _ = self._storable(changed, slots)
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
                entries[path] = Entry(slot.kind, slot.digest, slot.owner, member, "" in kept[path])
            archive.writestr(INDEX, json.dumps(entries))
            archive.writestr(KEPT, json.dumps(kept))
            if self._imported_by_training(slots):
                archive.writestr(PENDING_IMPORTS, json.dumps(sorted(_pending_imports(slots))))

    def restore(self, file: Path, *, sources: Collection[str] = ()) -> None:
        """Put the stored values back. Call this at the point of the loop where they were saved.

        The roots in `sources` keep what only a resume sets, such as a number of rows to skip.
        """
        with zipfile.ZipFile(file) as archive:
            if PENDING_IMPORTS in archive.namelist():
                self._repeat_imports(json.loads(archive.read(PENDING_IMPORTS)))
            slots = self._walk()
            entries = {
                path: entry
                for path, entry in read_entries(archive).items()
                if slots.get(path, _ABSENT).kind != PROCESS
            }
            is_current = KEPT in archive.namelist()
            kept = json.loads(archive.read(KEPT)) if is_current else {}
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
            entries[path] = Entry(DATA, initial.digest, initial.owner, member=path)
            values[path], kept[path] = copy.copy(initial.value), self._kept(path, slots[path])
            restorable.append(path)
        weights = {part.memory for s in slots.values() if s.kind == WEIGHTS for part in s.parts}
        withheld = _dependants(entries, restorable, slots, slots)
        differed = _differing(entries, slots)
        for path in sorted(restorable, key=lambda path: not entries[path].is_same_object):
            entry = entries[path]
            if path not in withheld:
                with contextlib.suppress(Exception):
                    values[entry.member] = _put(
                        path, entry, values[entry.member], slots, kept, weights
                    )
        self._restored = set(entries)
        self._unconfirmed = _differing(entries, self._walk())
        self.overwritten |= differed.keys() - self._unconfirmed.keys()
        self.not_restored = shortest(
            path
            for path, entry in self._unconfirmed.items()
            if entry.member is not None
            and (entry.member not in values or path in withheld)
            and not _is_flag(slots.get(path, _ABSENT))
        )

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
        return shortest(
            path
            for path, entry in found.items()
            if entry.kind not in (RESOURCE, PROCESS)
            and not (entry.kind == UNKNOWN and path.startswith(tuple(replayed)))
        )

    def unrestorable(self, *, only_compared: Collection[str] = ()) -> list[str]:
        """Return the paths of the state that a resume would lose, or that the hook cannot read."""
        return self.omissions(only_compared=only_compared).unrestorable

    def omissions(
        self, *, only_compared: Collection[str] = (), sources: Collection[str] = ()
    ) -> Omissions:
        """Find what a save would leave out. The roots in `sources` deliver the batches."""
        slots = self._walk()
        changed = self._changed(slots)
        storable, too_large = self._storable(changed, slots)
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
        # The sample of a large value can miss a change of single items.
        indexed = script.indexed_names()
        lost += (
            path
            for path in slots.keys() - changed.keys()
            if name_of(path) in indexed and slots[path].size_bytes > plain_data.HASHED_BYTES_MIN
        )
        left_out = _possibly_learned(lost, {**slots, **changed}, sources)
        too_large.intersection_update(lost)
        # These are restored, and so the new process may never have the effect.
        deciding = script.deciding_names()
        lost += (path for path in storable & differing.keys() if name_of(path) in deciding)
        beside_effects = script.assigned - script.plain
        for path, slot in changed.items():
            if name_of(path) in beside_effects:
                # A restored flag does not repeat the effect, and a large integer may be no port.
                is_flag = slot.flags is None and path in differing and plain_data.flags(slot.value)
                if is_flag or (slot.kind == PROCESS and type(slot.value) is int):
                    lost.append(path)
        return Omissions(shortest(lost) + script.single_effects(), left_out, shortest(too_large))

    def left_out_by_framework(self, *, sources: Collection[str]) -> list[str]:
        """Return `Omissions.left_out` for a checkpoint that has no file of this class."""
        slots = self._walk()
        changed = self._changed(slots)
        paths = [
            path
            for path, slot in changed.items()
            if slot.kind not in (RESOURCE, PROCESS, WEIGHTS)
            and not slot.equals(self._started.get(path))
            and not path.startswith(_FRAMEWORK_ROOTS)
        ]
        return _possibly_learned(paths, {**slots, **changed}, sources)

    def assess_older_file(self, file: Path, *, sources: Collection[str]) -> tuple[bool, list[str]]:
        """Return `is_the_training` and `Omissions.left_out` for a file of 0.10.0 or earlier.

        Those hooks recorded neither. Call this before the framework loads the weights.
        """
        slots = self._walk()
        with zipfile.ZipFile(file) as archive:
            entries = read_entries(archive)
        differing = _differing(entries, slots)
        has_trained = any(entry.kind == WEIGHTS for entry in differing.values()) or any(
            _may_differ(slot, slot) for slot in slots.values() if slot.kind == WEIGHTS
        )
        unstored = [
            path
            for path, entry in differing.items()
            if entry.member is None
            and entry.kind in (DATA, UNKNOWN)
            and not path.startswith(tuple(sources))
        ]
        return not has_trained, _possibly_learned(unstored, slots, sources)

    def weights_set_by_start_up(self) -> list[str]:
        """Return the weights that a resumed start-up would overwrite after they are loaded."""
        return shortest(
            path
            for path, slot in self._initial.items()
            if slot.kind == WEIGHTS
            and self._kept(path, slot)
            and not slot.equals(self._started[path])
        )

    def beside_model(self) -> list[str]:
        """Return the paths of the changed data that a framework's checkpoint does not hold."""
        slots = self._walk()
        held = _held_by_framework(slots)
        return shortest(
            path
            for path, slot in self._changed(slots).items()
            if slot.kind not in (OBJECT, RESOURCE, PROCESS)
            and path in self._initial
            and id(slot.value) not in held
            and not path.endswith(".training")
            and not path.startswith(_FRAMEWORK_ROOTS)
        )

    def _snapshot(self) -> dict[str, Slot]:
        """List the slots without their larger values, which training must be able to free."""
        return {
            path: slot._replace(
                value=copy.copy(slot.value) if _is_small(slot) else None, assign=None
            )
            for path, slot in self._walk().items()
        }

    def _imported_by_training(self, slots: dict[str, Slot]) -> set[str]:
        """Return the paths of the variables whose `lazy import` has run during this call."""
        return _pending_imports(self._initial) - _pending_imports(slots)

    def _repeat_imports(self, pending: Collection[str]) -> None:
        """Run the lazy imports that had run before the save, since their modules may hold state."""
        tried = set(pending)
        while due := _pending_imports(slots := self._walk()) - tried:
            tried |= due
            for slot in (slots[path] for path in sorted(due)):
                with contextlib.suppress(Exception):  # the script gets this error at its first use
                    if slot.assign is not None:
                        slot.assign(slot.value.resolve())

    def _imported_code(self, slots: dict[str, Slot]) -> set[str]:
        """Return the paths of the modules, classes and functions that lazy imports have added."""
        if not (imported := self._imported_by_training(slots)):
            return set()
        found = _pending_imports(slots)
        for path, slot in slots.items():  # owners come first
            name = name_of(path).rstrip("'")
            if path in self._initial and path not in imported:
                continue
            if is_instance(slot.value, (type, types.FunctionType)):
                # Under another name, training may have put it there.
                if path in imported or name in (slot.value.__name__, "__class__"):
                    found.add(path)
            elif is_module(slot.value) or (name == "__defaults__" and slot.owner in found):
                found.add(path)
        return found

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
        imported_code = self._imported_code(slots)
        for path, slot in slots.items():
            if path in imported_code:
                continue
            started = self._started.get(path)
            initial = self._initial.get(path) if slot.root in self._initial else started
            if path in self._restored or not (slot.equals(initial) and slot.equals(started)):
                # Such as a temporary folder or a port, which the next start-up chooses again.
                is_label = is_instance(slot.value, plain_data.TEXTS) or (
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

    def _storable(
        self, changed: dict[str, Slot], slots: dict[str, Slot]
    ) -> tuple[set[str], set[str]]:
        """Return the paths of the data that is safe to restore: within the limit, and over it."""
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
        free_bytes = TRAINING_BYTES_MAX if self.is_the_training else STORED_BYTES_MAX
        free_bytes += 2 * model_bytes
        paths, too_large = set(), set()
        for path, slot in sorted(changed.items(), key=lambda pair: pair[1].size_bytes):
            kept = set(self._kept(path, slot))
            if (
                slot.kind == DATA
                and slot.flags in (None, self._started.get(path, _ABSENT).flags)
                # A copy of a view that training has created would no longer follow its original.
                and all(part.position in kept or part.memory not in shared for part in slot.parts)
            ):
                if slot.size_bytes <= free_bytes:
                    free_bytes -= slot.size_bytes
                    paths.add(path)
                else:
                    too_large.add(path)
        return paths - self._unpicklable, too_large


def _pending_imports(slots: dict[str, Slot]) -> set[str]:
    return {path for path, slot in slots.items() if slot.digest == lazy_imports.PLACEHOLDER_NAME}


def _may_differ(slot: Slot, before: Slot | None) -> bool:
    """Return whether a weight's values may have changed. A digest samples a large weight."""
    if before is None or slot.digest != before.digest:
        return True
    if not plain_data.is_whole(slot.value):
        return bool(slot.value.requires_grad)
    return slot.value.numel() > PARAMETER_ELEMENTS and not slot.equals(before)


def _held_by_framework(slots: dict[str, Slot]) -> set[int]:
    """Return the ids of the tensors in the model's `state_dict`, without running its hooks."""
    model = slots.get("model", _ABSENT).value
    modules = model.modules() if "Module" in base_names(model) else ()
    return {
        id(tensor)
        for module in modules
        for name, tensor in (*module._parameters.items(), *module._buffers.items())
        if tensor is not None and name not in module._non_persistent_buffers_set
    }


def _possibly_learned(
    paths: list[str], slots: dict[str, Slot], sources: Collection[str]
) -> list[str]:
    """Leave out flags, the framework's tensors, and the readers of data, which a resume replays."""
    held = _held_by_framework(slots)
    found = ((path, slots.get(path, _ABSENT)) for path in paths)
    return shortest(
        path
        for path, slot in found
        if not _is_flag(slot)
        and id(slot.value) not in held
        and (slot.root not in sources or slot.kind == DATA)
    )


def _is_flag(slot: Slot) -> bool:
    return is_instance(slot.value, (bool, *plain_data.TEXTS))


def _is_small(slot: Slot) -> bool:
    """Return whether a slot has a scalar, or a short list or dictionary of scalars."""
    is_flat = len(slot.parts) == (1 if type(slot.value) in (list, dict) else 0)
    return slot.kind == DATA and is_flat and slot.size_bytes <= _SMALL_BYTES_MAX


def _put(
    path: str,
    entry: Entry,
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


def shortest(paths: Iterable[str]) -> list[str]:
    """Leave out the paths that lie below another."""
    found: list[str] = []
    for path in sorted(set(paths)):
        if not found or not path.startswith((f"{found[-1]}.", f"{found[-1]}[")):
            found.append(path)
    return found
