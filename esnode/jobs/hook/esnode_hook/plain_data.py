"""Hashes and copies *plain data*: numbers, texts, tensors, arrays, and collections of those.

Plain data refers to no other object of the program, so the hook can store it with a checkpoint and
put it back after a resume. Large collections and tensors are hashed by samples.
"""

from __future__ import annotations

import collections
import contextlib
import copyreg
import dataclasses
import enum
import hashlib
import itertools
import marshal
import pickle
import sys
import types
from pathlib import PurePath
from typing import IO, Any, NamedTuple

from . import sampling, user_code
from .digest import base_names, short_hash
from .inspection import is_instance, variables_of
from .volatile import may_be_clock

TEXTS = (str, bytes, PurePath)
_FLAGS = (*TEXTS, bool, enum.Enum, set, frozenset, types.FunctionType)
_PARTS_MAX = 4096
_SCALARS = (type(None), bool, int, float, complex, str, bytes, range, slice)
_NUMBERS = {bool, int, float}
_SEQUENCES = (list, tuple, collections.deque, set, frozenset)
_VALUE_PACKAGES = ("datetime", "decimal", "fractions")
_ITEMS = 1024
"""How many items are hashed for one value. Nested collections divide this budget."""
HASHED_BYTES_MIN = 8 * _ITEMS
_ITEMS_MIN = 16
_NUMBERS_MAX = 1 << 20
_TENSOR_ELEMENTS = 1 << 14
_DEPTH_MAX = 12
_ADDRESS_MIN = 1 << 44
"""An integer key above this is the `id` of an object, and means nothing in another process."""


class Summary(NamedTuple):
    """A value's hash, and an estimate of its size."""

    digest: str
    size_bytes: int = 8


class Part(NamedTuple):
    """A tensor, an array, a generator or a collection within a value."""

    position: str
    address: int
    memory: int
    """The same for all views of one tensor or array."""
    writes_count: int = 0
    """A tensor's count of changes in place, which also shows those that a sample misses."""
    is_shared: bool = False
    """Whether a CPU tensor is in shared memory."""

    def is_moved_from(self, earlier: Part) -> bool:
        """Return whether a tensor has only been moved to shared memory.

        PyTorch does that to a data set when it sends it to workers that are not forks.
        """
        has_moved = self.is_shared and not earlier.is_shared
        is_unwritten = self.writes_count == earlier.writes_count
        return has_moved and is_unwritten and self.position == earlier.position


class _NotPlain(Exception):
    pass


def summarize(value: Any) -> Summary | None:
    """Return the summary of plain data; None for any other value."""
    if type(value) in _NUMBERS or value is None:
        return Summary(repr(value))
    try:
        return _summary(value, _ITEMS, 0)
    except (_NotPlain, RuntimeError):  # another thread has changed a collection
        return None


def is_tensor(value: Any) -> bool:
    """Return whether a value is a tensor, without importing PyTorch."""
    torch = sys.modules.get("torch")
    return torch is not None and issubclass(type(value), torch.Tensor)


def is_whole(tensor: Any) -> bool:
    """Return whether this process holds all of a tensor's values: no shard, and not quantized."""
    torch = sys.modules["torch"]
    return (
        type(tensor) in (torch.Tensor, torch.nn.Parameter)
        and tensor.layout == torch.strided
        and not (tensor.is_meta or tensor.is_quantized or hasattr(tensor, "ds_tensor"))
    )


def tensor_summary(tensor: Any, elements_max: int = _TENSOR_ELEMENTS) -> Summary:
    """Summarize a tensor, or this rank's shard of it."""
    for name in ("ds_tensor", "_local_tensor"):  # DeepSpeed's ZeRO-3, and DTensor
        if is_tensor(shard := getattr(tensor, name, None)):
            tensor = shard
    size_bytes = tensor.numel() * tensor.element_size() if is_whole(tensor) else 0
    return Summary(sampling.spread_sample(tensor, elements_max), size_bytes)


def _summary(value: Any, items_max: int, depth: int) -> Summary:
    kind = type(value)
    if kind in (str, bytes, bytearray):
        content = value.encode(errors="backslashreplace") if kind is str else value
        return Summary(hashlib.sha256(content[:_NUMBERS_MAX]).hexdigest(), len(content))
    if kind in _SCALARS or issubclass(kind, (enum.Enum, PurePath)):
        return Summary(repr(value))
    if depth > _DEPTH_MAX:
        raise _NotPlain
    if is_tensor(value):
        if kind is not sys.modules["torch"].Tensor or not is_whole(value):
            raise _NotPlain  # a parameter belongs to a model
        return tensor_summary(value, max(64, _TENSOR_ELEMENTS * items_max // _ITEMS))
    if issubclass(kind, dict):
        if any(type(key) is int and key >= _ADDRESS_MIN for key in _spaced(dict.keys(value), 2)):
            raise _NotPlain
        digest, size_bytes = _collection(dict.items(value), items_max, depth, is_ordered=True)
        return Summary(f"dict {digest}", size_bytes)
    for base in _SEQUENCES:
        if issubclass(kind, base):
            items = value if kind is base else list(base.__iter__(value))
            return _collection(items, items_max, depth, is_ordered=base not in (set, frozenset))
    return _object_summary(value, items_max, depth)


def _object_summary(value: Any, items_max: int, depth: int) -> Summary:
    kind = type(value)
    package = user_code.package_of(kind)
    if package in _VALUE_PACKAGES or (package == "torch" and kind.__name__ in ("dtype", "device")):
        return Summary(str(value))
    if package == "numpy" and base_names(value) & {"ndarray", "generic"}:
        sample = sampling.array_sample(value, _NUMBERS_MAX * items_max // _ITEMS)
        if value.dtype.hasobject:
            return _summary(sample, items_max, depth + 1)
        return Summary(short_hash(repr(sample)), value.nbytes)
    if package == "pandas" and "NDFrame" in base_names(value):
        sample = sampling.frame_sample(value, items_max)
        return Summary(_summary(sample, items_max, depth + 1).digest, 8 * value.size)
    if package == "pandas" and "Index" in base_names(value):  # its attributes are only caches
        labels = value[sampling.positions(len(value), items_max)].tolist()
        return Summary(short_hash(f"{len(value)} {labels}"), 8 * len(value))
    if package == "pandas" and "BaseOffset" in base_names(value):  # a time series' frequency
        return Summary(repr(value))
    if (state := sampling.generator_state(value)) is not None:
        return _summary(state, _ITEMS, depth + 1)
    # A record in a collection, or a tokenizer's batch.
    is_record = (depth and dataclasses.is_dataclass(kind)) or issubclass(kind, collections.UserDict)
    if is_record and kind.__dictoffset__:
        return _summary(variables_of(value), items_max, depth + 1)
    raise _NotPlain


def _collection(items: Any, items_max: int, depth: int, *, is_ordered: bool) -> Summary:
    length = len(items)
    if not is_ordered and length > items_max:  # a set has no stable order to sample by
        _summary(next(iter(items)), _ITEMS_MIN, depth + 1)
        return Summary(str(length), 8 * length)
    chosen = _spaced(items, items_max)
    is_small = length * _ITEMS <= _NUMBERS_MAX * items_max
    if is_ordered and is_small and set(map(type, chosen)) <= _NUMBERS:
        with contextlib.suppress(ValueError):
            return Summary(hashlib.sha256(marshal.dumps(list(items), 2)).hexdigest(), 8 * length)
    item_budget = max(_ITEMS_MIN >> depth, 2, items_max // max(1, len(chosen)))
    parts = [_summary(item, item_budget, depth + 1) for item in chosen]
    digests = [part.digest for part in parts]
    size_bytes = sum(part.size_bytes for part in parts) * length // max(1, len(parts))
    return Summary(short_hash(f"{length} {digests if is_ordered else sorted(digests)}"), size_bytes)


def _spaced(items: Any, count: int) -> list[Any]:
    return list(itertools.islice(items, 0, None, max(1, -(-len(items) // count))))


def dump(value: Any, file: IO[bytes]) -> bool:
    """Serialize plain data without a copy in memory. False if a part of it cannot be pickled."""
    try:
        _Pickler(file, protocol=5).dump(value)
    except (pickle.PicklingError, AttributeError, TypeError, ValueError, RuntimeError):
        return False
    return True


def _lambda_name(value: Any) -> str | None:
    """Name a function that pickle cannot find, such as the factory of a `defaultdict`."""
    if type(value) is types.FunctionType and "<" in value.__qualname__:
        return f"{value.__qualname__}:{value.__code__.co_firstlineno}"
    return None


class Loader(pickle.Unpickler):
    """Reverses `dump`. `present` is the value that the restarted script has in the same place."""

    def __init__(self, file: IO[bytes], present: Any) -> None:
        super().__init__(file)
        self._present = present

    def persistent_load(self, name: Any) -> Any:
        """Find a function that `_lambda_name` has named."""
        waiting = [self._present]
        for value in itertools.islice(waiting, _ITEMS):
            if _lambda_name(factory := getattr(value, "default_factory", None)) == name:
                return factory
            waiting.extend(dict.values(value) if is_instance(value, dict) else ())
        raise pickle.UnpicklingError(f"{name} does not exist yet")


class _Pickler(pickle.Pickler):
    """Stores a tensor's own values, without its graph or the storage of which it is a view."""

    def persistent_id(self, value: Any) -> str | None:
        return _lambda_name(value)

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if issubclass(kind, list) and kind.__iter__ is not list.__iter__:  # pickle would call it
            return vars(copyreg)["__newobj__"], (kind,), variables_of(value), list.__iter__(value)
        if not is_tensor(value):
            return NotImplemented
        content = sampling.tensor_bytes(value)
        return _tensor, (content, value.dtype, tuple(value.shape), str(value.device))


def _tensor(content: Any, dtype: Any, shape: tuple[int, ...], device: str) -> Any:
    torch = sys.modules["torch"]
    if not content.size:
        return torch.empty(shape, dtype=dtype, device=device)
    return torch.tensor(content).view(dtype).reshape(shape).to(device)


def flags(value: Any, kinds: tuple[type, ...] = _FLAGS) -> str:
    """Hash the flags, texts, sets and clock readings of a value; empty if it has none.

    Those in the rows of a list or in a queue are samples, as in a replay buffer, and do not count.
    Without `kinds`, only clock readings count.
    """
    if is_instance(value, kinds) or may_be_clock(value):
        return (summarize(value) or Summary(getattr(value, "__qualname__", str(value)))).digest
    found = [
        digest
        for _, item in itertools.islice(_members(value), _PARTS_MAX)
        if (is_instance(value, dict) or is_instance(item, kinds)) and (digest := flags(item, kinds))
    ]
    return short_hash(repr(found)) if found and type(value) is not collections.deque else ""


def parts(value: Any) -> tuple[Part, ...]:
    """List the objects in a value to which the program may have other references."""
    found, waiting = [], [("", value)]
    for position, item in waiting:
        if is_tensor(item) and is_whole(item):
            writes_count = 0 if item.is_inference() else item._version
            is_shared = item.device.type == "cpu" and item.is_shared()
            found.append(Part(position, item.data_ptr(), _memory(item), writes_count, is_shared))
        elif type(item) not in _SCALARS:
            if not is_instance(item, (tuple, PurePath)):
                found.append(Part(position, id(item), _memory(item)))
            members = itertools.islice(_members(item), _PARTS_MAX - len(waiting))
            waiting.extend((f"{position}/{key}", member) for key, member in members)
    return tuple(found)


def _memory(value: Any) -> int:
    if is_tensor(value) and is_whole(value):
        return int(value.untyped_storage().data_ptr())
    if "ndarray" in base_names(value):
        return int(value.ctypes.data) if value.base is None else _memory(value.base)
    return id(value)


def _members(value: Any) -> Any:
    kind = type(value)
    for base in (list, tuple, collections.deque):
        if issubclass(kind, base):
            return enumerate(base.__iter__(value))
    if dataclasses.is_dataclass(kind) or issubclass(kind, collections.UserDict):
        return variables_of(value).items()
    return dict.items(value) if issubclass(kind, dict) else ()


def merge(present: Any, saved: Any, kept: dict[str, bool], position: str = "") -> Any:
    """Return the saved value, made of the present objects at the positions in `kept`.

    Training has changed those objects in place, so every other reference must see their content.
    A tensor whose position maps to False is never written: it is kept only if it is equal.
    """
    if is_tensor(present) and is_tensor(saved) and position in kept:
        fits = (present.shape, present.dtype) == (saved.shape, saved.dtype)
        if fits and present.equal(saved.to(present.device)):
            return present
        if not kept[position]:
            return saved
        present.data = present.data.copy_(saved) if fits else saved
        return present
    if type(present) is not type(saved) or present is saved:
        return saved
    target = present if position in kept else saved
    earlier = dict(_members(present))
    items = {
        key: merge(earlier.get(key), item, kept, f"{position}/{key}")
        for key, item in _members(saved)
    }
    if isinstance(saved, tuple):
        return tuple.__new__(type(saved), items.values()) if kept else saved
    if isinstance(saved, dict):
        base: Any = collections.OrderedDict if isinstance(saved, collections.OrderedDict) else dict
        base.clear(target)
        base.update(target, items)
    elif isinstance(saved, (list, collections.deque)):
        target.clear()
        target.extend(items.values())
    elif items:
        vars(target).update(items)
    elif "ndarray" in base_names(saved) and target.shape == saved.shape:
        target[...] = saved
    elif isinstance(saved, set):
        target &= saved
        target |= saved
    else:
        return target if sampling.copy_generator_state(saved, target) else saved
    return target
