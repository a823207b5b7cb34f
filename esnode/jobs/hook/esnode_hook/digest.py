"""Hashes the objects of a training, so that they can be compared with those of another attempt.

The training hook may resume from a checkpoint only if the restarted job (the new *attempt*) runs
the same training as the attempt that saved. So it hashes the model, the data sets, the settings and
the user's own code. *Volatile* values, such as timestamps and output folders, differ between
attempts without changing the training, and are masked.

Objects are inspected, never called or iterated: no stream advances, and no generator moves.
Large collections are sampled.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import enum
import functools
import hashlib
import itertools
import os
import re
import sys
import types
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any

from . import checkpoint_files, dictionary_order, lazy_imports, random_weights, sampling, user_code
from .inspection import FROZEN_DICT, variables_of
from .patching import replaced
from .volatile import NOW, is_volatile_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from .volatile import Volatile

_ELEMENTS = 1 << 20
"""How many elements are hashed, at most, for one value. The items of a collection divide this
budget among them; the parameter `elements` is the part that is left.
"""
_ELEMENTS_PER_ITEM = 256
_SMALL_COLLECTION = 32
_SORTED_KEYS_MAX = 1 << 20
_DEPTH_MAX = 40
_VISITS_MAX = 300_000
_FILES_MAX = 64
_FOLDER_LOOKUPS_MAX = 2000
_PATH_CHARACTERS_MAX = 1024

_OPAQUE = {"Trainer", "Accelerator", "Logger", "Fabric", "Thread", "Metric"}
"""Classes whose attributes are the bookkeeping of one process."""
_TRANSPARENT = {
    "Module", "Dataset", "Sampler", "DataLoader", "CombinedLoader", "LightningDataModule",
    "Callback", "TrainerCallback", "Namespace", "SimpleNamespace", "PretrainedConfig",
    "PreTrainedConfig", "LRScheduler", "BaseModel", "UserDict", "_BaseExamplesIterable",
}  # fmt: skip
"""Classes of libraries whose attributes describe the training."""
_KNOWN_BY_REPR = (("torch", "dtype"), ("builtins", "sentinel"))
_BOOKKEEPING = {
    "training", "trainer", "architectures", "dtype", "torch_dtype", "transformers_version",
    "warnings_issued", "hf_device_map", "pin_memory", "prefetch_factor",
}  # fmt: skip
"""Attributes of libraries that depend on the node, or on whether the model has been saved."""
# The name of an environment variable that may hold a hyperparameter: upper case, and neither a
# scheduler's variable nor a likely secret.
_SETTING_VARIABLE = re.compile(
    r"(?!ESNODE_|SLURM|TORCHELASTIC_|MASTER_|.*(VISIBLE_DEVICES|PASS|PWD|SECRET|TOKEN|KEY))"
    r"[A-Z][A-Z0-9_]+"
)
_SETTING_VALUE = re.compile(r"[-+.0-9e]{1,24}|[a-z_]{1,12}")
"""A number or a short word, as opposed to a path or a secret."""


def short_hash(text: str) -> str:
    """Return a hash that is short enough for a record with hundreds of entries."""
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:16]


def base_names(value: object) -> set[str]:
    """Return the names of an object's classes, which identify it without importing a library."""
    return {base.__name__ for base in type(value).__mro__}


def own_attributes(value: object) -> dict[str, Any]:
    """Return the attributes in an object's `__dict__` and `__slots__`."""
    own = dict(variables_of(value))
    for base in type(value).__mro__:
        for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
            if type(slot) is types.MemberDescriptorType:
                with contextlib.suppress(AttributeError):  # `hasattr` would call `__getattr__`
                    own[name] = slot.__get__(value)
    return own


class Digester:
    """Hashes what a call starts from."""

    def __init__(self, volatile: Volatile, *, sorts_keys: bool = False) -> None:
        self.variables: dict[str, str] = {}
        """The environment variables that the hashed code names."""
        self.files: dict[str, str] = {}
        """Fingerprints of the files that the hashed data refers to."""
        self._values_count = 0
        self._tried_folders: set[str] = set()
        self._volatile = volatile
        self._sorts_keys = sorts_keys
        self._depends_on_order = False
        """The hash follows the order of a dictionary; see `dictionary_order`."""
        self._is_data = False
        self._is_code = False
        self._has_hooks = False
        self._known: dict[int, tuple[Any, str]] = {}
        """Each visited object and its hash, by `id`. Serves as a cache, and ends cycles."""
        self._depth = 0
        self._visits = 0

    @property
    def has_seen_rows(self) -> bool:
        """Whether the hashed objects held data. A file that they name may hold all folds."""
        return self._values_count > _SMALL_COLLECTION

    def of(self, value: Any, *, is_data: bool = False, has_hooks: bool = False) -> str:
        """Hash a value. `has_hooks` includes the methods named `on_*`."""
        self._is_data, self._has_hooks = is_data, has_hooks
        self._known = {}
        self._visits = 0
        self._depends_on_order = False
        found = short_hash(self._hash(value, _ELEMENTS))
        if self._depends_on_order and not self._sorts_keys:
            sorting = Digester(self._volatile, sorts_keys=True)
            dictionary_order.sorted_hashes[found] = sorting.of(value, has_hooks=has_hooks)
        return found

    def of_each(self, label: str, values: Mapping[str, Any], **options: bool) -> dict[str, str]:
        """Hash values one by one, so that a difference can be named."""
        return {
            f"{label}{name}": self.of(value, **options)
            for name, value in values.items()
            if not is_volatile_name(name)
        }

    def attributes(self, value: Any) -> dict[str, Any]:
        """Return an object's attributes, without the internals of its library."""
        kind: Any = type(value)
        bases = base_names(value)
        own = own_attributes(value)
        mentioned = user_code.mentioned_names(kind)
        is_data = bool(bases & {"Dataset", "_BaseExamplesIterable"})
        found = {
            name: item
            for name, item in own.items()
            if (is_data or name in mentioned or not name.startswith("_"))
            and name not in _BOOKKEEPING
        }
        if own.get("_hparams"):  # created at its first use
            found["hparams"] = own["_hparams"]
        if "_modules" in own:
            found["layers"] = [own["_modules"], self._weights(value)]
        return found

    def _weights(self, module: Any) -> list[Any]:
        """Describe a layer's own tensors. Of weights drawn without a seed, only the
        shapes count.
        """
        tensors = {**module._parameters, **module._buffers}
        tensors = {name: tensor for name, tensor in tensors.items() if tensor is not None}
        trainable = [(name, tensor.requires_grad) for name, tensor in tensors.items()]
        if random_weights.has_unseeded_weights(module):
            return [trainable, [sampling.tensor_shape(tensor) for tensor in tensors.values()]]
        return [trainable, [sampling.tensor_sample(tensor) for tensor in tensors.values()]]

    def _hash(self, value: Any, elements: int) -> str:
        kind = _class_of(value)
        if value is None or kind is bool:
            return repr(value)
        if kind in (int, float):
            return NOW if self._volatile.is_time(value) else repr(value)
        if issubclass(kind, enum.Enum):
            return str(value.name)
        if issubclass(kind, (str, PurePath)):
            return self._text(str(value))
        if id(value) in self._known:
            return self._known[id(value)][1]
        self._visits += 1
        if self._depth > _DEPTH_MAX or self._visits > _VISITS_MAX:
            return kind.__name__
        self._known[id(value)] = value, "<cycle>"  # the reference keeps the id from being reused
        self._depth += 1
        try:
            result = short_hash(kind.__name__ + self._content(value, elements))
        except Exception:  # an object of an unexpected make is known by its class
            result = kind.__name__
        self._depth -= 1
        self._known[id(value)] = value, result
        return result

    def _text(self, text: str) -> str:
        if len(text) > _PATH_CHARACTERS_MAX:
            return short_hash(text[:_ELEMENTS])
        masked = self._volatile.text(text)
        if self._is_data and len(self.files) < _FILES_MAX:
            if re.search(r"\.\w{1,12}$", text):
                self.add_file(text)
            self._add_folder(text)
        return repr(masked)

    def _add_folder(self, path: str) -> None:
        """Fingerprint a few files of a directory that the data names, if `path` is one.

        The path alone is not enough, because a script may stage each fold's data in the same
        directory.
        """
        # The bound spares a network file system a lookup for each row of a text data set.
        if path in self._tried_folders or len(self._tried_folders) >= _FOLDER_LOOKUPS_MAX:
            return
        if " " not in path or os.sep in path:
            self._tried_folders.add(path)
            if os.path.isdir(path) and not self._volatile.holds_output(path):
                for file in sampling.sample_files(path):
                    self.add_file(file)

    def add_file(self, path: str) -> None:
        """Remember the fingerprint of a regular file, if there is one at that path."""
        if not path.endswith(".log") and os.path.isfile(path):
            fingerprint = checkpoint_files.fingerprint(Path(path), ["."])
            self.files[f"file {self._volatile.text(path)}"] = str(fingerprint)[:16]

    def _content(self, value: Any, elements: int) -> str:
        """Return text that stands for a value's content. `elements` bounds how much is sampled."""
        kind = type(value)
        if issubclass(kind, (bytes, bytearray)):
            return f"{len(value)} {hashlib.sha256(value[:elements]).hexdigest()}"
        if issubclass(kind, (set, frozenset)):
            # A set has no stable order to sample by, so a large one counts only by its size.
            base: Any = set if issubclass(kind, set) else frozenset
            length = base.__len__(value)
            items = base.__iter__(value) if length <= elements // _SMALL_COLLECTION else ()
            return f"{length} {sorted(self._hash(item, _ELEMENTS_PER_ITEM) for item in items)}"
        if issubclass(kind, dict):
            return self._mapping(value, elements)
        if issubclass(kind, FROZEN_DICT):
            return self._mapping(dict(FROZEN_DICT.items(value)), elements)
        for sequence in (list, tuple, collections.deque):
            if issubclass(kind, sequence):
                return self._sequence(value, sequence, elements)
        if kind is types.FunctionType:
            return self._function(value, elements)
        bases = base_names(value)
        if "Tensor" in bases:
            self._values_count += value.numel()
            return sampling.tensor_sample(value, 4 * elements)
        description = self._describe_known(value, bases, elements)
        if description is None:
            description = self._describe_object(value, bases)
        return self._hash(description, elements)

    def _sequence(self, value: Any, base: Any, elements: int) -> str:
        length = base.__len__(value)
        if length > _SMALL_COLLECTION and not self._is_code:
            self._values_count += length
        if _SMALL_COLLECTION < length <= elements and all(
            type(item) in (int, float) for item in base.__iter__(value)
        ):
            return repr(list(base.__iter__(value)))  # such as the indexes of a fold
        chosen, item_elements = _choose_items(length, elements)
        items = [base.__getitem__(value, position) for position in chosen]
        return f"{length} {[self._hash(item, item_elements) for item in items]}"

    def _mapping(self, value: Any, elements: int) -> str:
        length = dict.__len__(value)
        chosen, item_elements = _choose_items(length, elements)
        stride = max(1, length // max(1, len(chosen)))
        items: Iterable[tuple[Any, Any]] = dict.items(value)
        if _has_incidental_order(value, is_sampled=stride > 1):
            self._depends_on_order = True
            if self._sorts_keys:
                items = sorted(items, key=lambda pair: pair[0])
        pairs = list(itertools.islice(items, 0, None, stride))
        if all(type(key) is str for key, _ in pairs):
            pairs = [pair for pair in pairs if not is_volatile_name(pair[0])]
            pairs.sort(key=lambda pair: pair[0])
        hashes = [
            (self._hash(key, item_elements), self._hash(item, item_elements)) for key, item in pairs
        ]
        return f"{length if stride > 1 else ''} {hashes}"

    def _function(self, function: types.FunctionType, elements: int) -> str:
        """Hash the user's function by its code and what it refers to, and a library's
        by its name.
        """
        if not user_code.is_user_file(function.__code__.co_filename):
            cells = function.__closure__ or ()
            values = [cell.cell_contents for cell in cells]
            kept = (int, float, types.FunctionType)  # a decorated function, or a schedule's numbers
            closed = [value for value in values if type(value) in kept]
            return function.__qualname__ + self._hash(closed, elements)
        parts: list[Any] = [function.__defaults__, function.__kwdefaults__]
        for code in user_code.nested_code(function.__code__):
            constants = [item for item in code.co_consts if not isinstance(item, types.CodeType)]
            parts += [code.co_code, code.co_names, constants]
            self._note_variables(constants)
        with replaced(self, _is_code=True):
            code_hash = self._hash(parts, elements)
        return code_hash + self._hash(user_code.references(function), elements)

    def _note_variables(self, constants: list[Any]) -> None:
        """Record the environment variables whose names appear as strings in the user's code."""
        for name in constants:
            if isinstance(name, str) and _SETTING_VARIABLE.fullmatch(name):
                value = os.environ.get(name, "")
                if _SETTING_VALUE.fullmatch(value) and not is_volatile_name(name):
                    self.variables[f"${name}"] = short_hash(value)

    def _describe_known(self, value: Any, bases: set[str], elements: int) -> Any:
        """Return plain data that stands for a well-known kind of object; None for others."""
        kind = _class_of(value)
        package = user_code.package_of(kind)
        rows_max = max(2, elements // _ELEMENTS_PER_ITEM)
        if kind is types.MethodType:
            return [value.__func__, value.__self__]
        if kind is functools.partial:
            return [value.func, value.args, value.keywords]
        if kind is types.BuiltinFunctionType:
            return value.__name__
        if kind is types.ModuleType:
            return _describe_module(value)
        if kind in (range, slice) or (package, kind.__name__) in _KNOWN_BY_REPR:
            return repr(value)
        if package == "datetime":
            return str(value)
        if issubclass(kind, type):
            return self._describe_class(value)
        if sampling.generator_state(value) is not None:
            return []
        if "ndarray" in bases or (package == "numpy" and "generic" in bases):
            self._values_count += value.size
            return sampling.array_sample(value, 4 * elements)
        if package == "pandas" and "NDFrame" in bases:
            self._values_count += value.size
            return sampling.frame_sample(value, rows_max)
        if "DatasetInfoMixin" in bases and "_indices" in vars(value):
            self._values_count += value.num_rows * value.num_columns
            return sampling.arrow_sample(value, rows_max)
        if package == "omegaconf":
            return sys.modules[package].OmegaConf.to_container(value, resolve=False)
        if package == "optuna" and "Trial" in bases:
            return [value.number, value.params]
        if "PreTrainedTokenizerBase" in bases:
            return [value.name_or_path, len(value)]
        if "Optimizer" in bases:
            return optimizer_settings(value)
        return None

    def _describe_class(self, kind: type) -> list[Any]:
        members = user_code.members(kind).items()
        kept = {name: item for name, item in members if self._has_hooks or name[:3] != "on_"}
        return [kind.__name__, kept]

    def _describe_object(self, value: Any, bases: set[str]) -> list[Any]:
        kind = type(value)
        is_readable = (
            user_code.user_classes(kind)
            or bases & _TRANSPARENT
            or dataclasses.is_dataclass(kind)
            or callable(value)
        )
        if bases & _OPAQUE or not is_readable:
            return []
        return [kind, self.attributes(value)]


def _class_of(value: Any) -> type:
    """Return a value's class. A lazy module has the same hash before and after its import."""
    kind = type(value)
    is_lazy = (kind.__module__, kind.__name__) == ("importlib.util", "_LazyModule")
    return types.ModuleType if is_lazy or lazy_imports.is_placeholder(value) else kind


def _describe_module(module: object) -> Any:
    """The functions that a script takes from its own, loaded module are hashed with their users."""
    if not lazy_imports.is_placeholder(module):
        return variables_of(module)["__name__"]
    name = lazy_imports.imported_name(module)
    code = lazy_imports.own_code(name)
    return [name, short_hash(repr(sorted(code.items())))] if code else name


def optimizer_settings(optimizer: Any) -> list[dict[str, Any]]:
    """Return the hyperparameters of each parameter group."""
    return [{**group, "params": len(group["params"])} for group in optimizer.param_groups]


def _has_incidental_order(value: dict[Any, Any], *, is_sampled: bool) -> bool:
    """Return whether sorting a dictionary's keys is possible, and may change its hash."""
    if not 1 < dict.__len__(value) <= _SORTED_KEYS_MAX or isinstance(
        value, collections.OrderedDict
    ):
        return False
    kinds = set(map(type, dict.keys(value)))
    if kinds == {tuple}:  # such as the pairs that a tokenizer merges
        return {type(part) for key in dict.keys(value) for part in key} in ({str}, {int}, {bytes})
    return kinds in ({int}, {bytes}) or (kinds == {str} and is_sampled)


def _choose_items(length: int, elements: int) -> tuple[list[int], int]:
    """Return the positions to hash in a collection, and the sample size of each item."""
    if length <= _SMALL_COLLECTION:
        return list(range(length)), elements
    chosen = sampling.positions(length, max(_SMALL_COLLECTION, elements // _ELEMENTS_PER_ITEM))
    return chosen, max(_ELEMENTS_PER_ITEM, elements // len(chosen))
