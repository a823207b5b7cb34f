"""Lists the state that a training can reach, whoever wrote the classes that hold it.

The walk starts at the trainer, the model, the callbacks and the data. It follows attributes, items,
closures, and the global variables of the script's own code. Each place that holds a value is a
*slot*, named by its path, such as `trainer.ref_model.lm_head.weight`. No property is read, and no
iterator advances.
"""

from __future__ import annotations

import collections
import functools
import gc
import io
import operator
import os
import re
import types
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, NamedTuple

from . import guards, plain_data, user_code
from .digest import base_names, own_attributes
from .inspection import FROZEN_DICT, is_instance
from .volatile import is_time_reading

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from .volatile import Volatile

    _Child = tuple[str, Any, "Callable[[Any], object] | None"]

DATA = "data"
"""The kind of a slot with plain data, which can be stored and restored."""
WEIGHTS = "weights"
"""A parameter of the trained model, which the framework's checkpoint should hold."""
FOREIGN = "foreign"
"""State that can be compared but not copied, such as a second optimizer or a sharded tensor."""
OBJECT = "object"
"""An object whose content has slots of its own. Only its class and its length count."""
RESOURCE = "resource"
"""A part of the process and not of the training, such as an open file or a progress bar."""
PROCESS = "process"
"""A value of which each attempt has its own, such as the time."""
UNKNOWN = "unknown"
"""State that the walk cannot read, such as an iterator's position. It counts as changed."""

_RESOURCE_MODULES = re.compile(
    r"(_?io|_?thread|threading|logging|socket|ssl|asyncio|concurrent|weakref"
    r"|subprocess|tempfile|contextlib|_?csv|sqlite3|tqdm|rich|IPython|jinja2|requests|httpx\d*|fsspec"
    r"|wandb|mlflow|comet_ml|clearml|neptune|trackio|tensorboardX?|optuna|omegaconf|accelerate"
    r"|deepspeed|datasets|torch\.(distributed|_dynamo|_inductor|cuda|profiler|utils\.(tensorboard|hooks))"
    r"|transformers\.integrations\.integration_utils|(.*\.)?esnode_hook)($|\.)"
)
_FRAMEWORK_CLASSES = {
    "Trainer", "TrainerState", "TrainerControl", "CallbackHandler", "ProgressCallback",
    "NotebookProgressCallback", "ProgressBar", "ModelCheckpoint", "Timer", "SaveConfigCallback",
    "Logger", "Strategy", "Profiler", "LightningOptimizer",
}  # fmt: skip
"""The frameworks' own machinery, which their checkpoints and the hook's adapters continue."""
_INTERNALS = {
    "Module": re.compile(r"_(parameters|buffers|modules|non_persistent_buffers_set)$|_.*_hook"),
    "LightningModule": re.compile(r"_(metric_attributes|current_fx_name|device|dtype)$"),
    "Optimizer": re.compile(r"(state|param_groups|defaults|step|_opt_called|_optimizer_.*)$"),
    "DataLoader": re.compile(r"_iterator$"),
}
"""By class, the attributes that are listed in another form, or that describe one process."""
_BOOKKEEPING = {
    "PreTrainedModel": "_kernels_mode",
    "PreTrainedTokenizerBase": "deprecation_warnings",
    "BaseDataCollator": "_warned_columns",
}
"""By class, a flag of Hugging Face's libraries that each process sets for itself."""
_DESCRIPTIONS = {
    "PreTrainedConfig",
    "PretrainedConfig",
    "CardData",
    "PreTrainedTokenizer",
    "PythonBackend",
}
"""Their flags and texts stand for nothing outside the object, so they are safe to restore.

A fast tokenizer is not among them, because its attributes mirror the state of compiled code.
"""
_HOOKS = ("_forward_pre_hooks", "_forward_hooks", "_backward_hooks")
_GRADIENT_HOOKS = ("_backward_hooks", "_post_accumulate_grad_hooks")
_STATELESS_PACKAGES = ("builtins", "re", "operator", "torch", "numpy", "tokenizers", "pyarrow")
"""Their compiled objects, other than tensors, generators and iterators, are taken as constant."""
_COLLECTIONS = (dict, list, tuple, set, collections.deque)
_FUNCTIONS = (types.FunctionType, types.MethodType, types.BuiltinFunctionType)
_ANNOTATION_FUNCTIONS = ("__annotate__", "__annotate_func__")
"""Python 3.14 gives a class such a function, whose closure holds the class's caches."""
_CACHED_FUNCTION = type(functools.cache(id))
_ITEMS_MAX = 1024
_SLOTS_MAX = 200_000
PARAMETER_ELEMENTS = 1024


class Root(NamedTuple):
    """An object at which the walk starts."""

    value: Any
    names: Collection[str] | None = None
    """The attributes to follow; None for all."""


class Slot(NamedTuple):
    """A place that holds a value."""

    kind: str
    digest: str
    owner: str
    """The path of the object that has this slot; empty for a root."""
    value: Any = None
    assign: Callable[[Any], object] | None = None
    """Puts another value in this place; None if the value can only be changed in place."""
    size_bytes: int = 0
    parts: tuple[plain_data.Part, ...] = ()
    flags: str | None = ""
    """See `plain_data.flags`. None for a flag that is known to be safe to restore."""
    root: str = ""

    def equals(self, other: Slot | None) -> bool:
        """Return whether the value is known to be that of an earlier walk."""
        if other is None or self.digest != other.digest or self.kind == UNKNOWN:
            return False
        # Workers can write to shared memory uncounted, so only a digest of every item is evidence.
        is_hashed_whole = self.size_bytes <= plain_data.HASHED_BYTES_MIN
        return len(self.parts) == len(other.parts) and all(
            part == earlier or (is_hashed_whole and part.is_moved_from(earlier))
            for part, earlier in zip(self.parts, other.parts)
        )


def walk(roots: dict[str, Root], volatile: Volatile) -> dict[str, Slot]:
    """Return the slots by their paths. The root `model` is the model that is trained."""
    slots = _Walk(roots, volatile).slots
    harmless = script_of(slots).harmless_names()
    for path, slot in slots.items():
        if name_of(path) in harmless and slot.kind == DATA and not plain_data.flags(slot.value, ()):
            slots[path] = slot._replace(flags=None)
    return slots


def script_of(slots: dict[str, Slot]) -> guards.Script:
    """Analyze the job's own functions among the slots."""
    return guards.Script((name_of(path), slot.value) for path, slot in slots.items())


def name_of(path: str) -> str:
    """Return the attribute or variable by which the script's code refers to a slot."""
    return path.rpartition(".")[2].removeprefix("variable ")


class _Walk:
    def __init__(self, roots: dict[str, Root], volatile: Volatile) -> None:
        self.slots: dict[str, Slot] = {}
        self._volatile = volatile
        self._roots = {id(root.value) for root in roots.values()}
        self._seen: dict[int, Any] = dict.fromkeys(self._roots)
        self._seen_globals: set[tuple[int, str]] = set()
        model: Any = roots["model"].value if "model" in roots else None
        self._weights = set(map(id, model.parameters())) if hasattr(model, "_parameters") else ()
        for name, root in roots.items():
            self._root = name
            # Breadth first, so that an object has its shortest path, which is the most stable.
            self._waiting = collections.deque([(name, root.value)])
            if root.names is None and plain_data.summarize(root.value) is not None:
                self._waiting.clear()
                self._add(name, "", root.value, None)
            else:
                self._put(name, Slot(OBJECT, "", "", root.value))
            while self._waiting:
                path, value = self._waiting.popleft()
                try:
                    self._visit(path, value, root.names if value is root.value else None)
                except Exception:  # too large, or an object of an unexpected make
                    self.slots[path] = self.slots[path]._replace(kind=UNKNOWN)

    def _visit(self, path: str, value: Any, names: Collection[str] | None) -> None:
        if len(self.slots) > _SLOTS_MAX:
            raise OverflowError
        bases = base_names(value)
        for suffix, child, assign in self._children(value, names):
            child_path = suffix if suffix.startswith("variable ") else path + suffix
            self._add(child_path, path, child, assign)
            if bases & _DESCRIPTIONS or (suffix == ".training" and "Module" in bases):
                self.slots[child_path] = self.slots[child_path]._replace(flags=None)
        for base in bases & _BOOKKEEPING.keys():
            self._put(f"{path}.{_BOOKKEEPING[base]}", Slot(PROCESS, "", path))

    def _put(self, path: str, slot: Slot) -> None:
        content = slot.value if slot.kind in (DATA, WEIGHTS) else None
        if slot.kind == OBJECT and "Optimizer" in base_names(slot.value):
            content = [(getattr(key, "grad", 0), state) for key, state in slot.value.state.items()]
        self.slots[path] = slot._replace(parts=plain_data.parts(content), root=self._root)

    def _add(self, path: str, owner: str, value: Any, assign: Any) -> None:
        while path in self.slots:  # two modules have a variable of this name
            path += "'"
        if plain_data.is_tensor(value) and "Parameter" in base_names(value):
            self._add_parameter(path, owner, value)
            return
        shown = self._volatile.text(str(value)) if is_instance(value, (str, PurePath)) else value
        if is_time_reading(value):
            self._put(path, Slot(PROCESS, "time", owner))
        elif (summary := plain_data.summarize(shown)) is not None:
            digest, size_bytes = summary
            flags = plain_data.flags(value)
            self._put(path, Slot(DATA, digest, owner, value, assign, size_bytes, flags=flags))
            is_subclass = is_instance(value, _COLLECTIONS) and user_code.user_classes(type(value))
            if is_subclass and self._seen.get(id(value)) is None:
                self._seen[id(value)] = value
                for suffix, child, assign_child in _attributes(value, None):
                    self._add(path + suffix, path, child, assign_child)
        else:
            kind, digest = (OBJECT, "root") if id(value) in self._roots else _describe(value)
            self._put(path, Slot(kind, digest, owner, value, assign))
            # A wrapper for distributed training is a resource, but the model in it is not.
            has_content = kind in (OBJECT, DATA) or "Module" in base_names(value)
            if (has_content or type(value) is _CACHED_FUNCTION) and id(value) not in self._seen:
                self._seen[id(value)] = value
                self._waiting.append((path, value))

    def _add_parameter(self, path: str, owner: str, value: Any) -> None:
        if id(value) in self._seen:
            self._put(path, Slot(OBJECT, "shared parameter", owner))
            return
        self._seen[id(value)] = value
        digest, size_bytes = plain_data.tensor_summary(value, PARAMETER_ELEMENTS)
        kind = DATA if plain_data.is_whole(value) else FOREIGN
        kind = WEIGHTS if id(value) in self._weights else kind
        self._put(path, Slot(kind, digest, owner, value, None, size_bytes))
        is_trained = value.requires_grad
        switch = Slot(DATA, repr(is_trained), owner, is_trained, value.requires_grad_, flags=None)
        self._put(f"{path}.requires_grad", switch)
        for name in _GRADIENT_HOOKS:
            if hooks := getattr(value, name, None):
                self._add(f"{path}.{name}", path, tuple(hooks.values()), None)

    def _children(self, value: Any, names: Collection[str] | None) -> Iterator[_Child]:
        kind = type(value)
        if kind is types.FunctionType:
            yield from self._variables(value)
            if user_code.is_user_file(value.__code__.co_filename):
                yield ".__defaults__", value.__defaults__, None
                for name in _environment_names(value.__code__):
                    yield f".${name}", os.environ.get(name), None
                yield from _attributes(value, None)
        elif kind is types.MethodType:
            yield from ((".__self__", value.__self__, None), (".__func__", value.__func__, None))
        elif kind is functools.partial:
            for name in ("func", "args", "keywords"):
                yield f".{name}", getattr(value, name), None
        elif issubclass(kind, type):
            for name, member in user_code.members(value, user_code.mentioned_names(value)).items():
                if name not in _ANNOTATION_FUNCTIONS:
                    yield f".{name}", member, functools.partial(setattr, value, name)
        elif not issubclass(kind, types.ModuleType):  # `transformers` has a class of its own
            if (results := _cached_tensors(value)) is not None:
                yield ".cache", results, None
            yield from _items(value)
            yield from _attributes(value, names)
            if user_code.user_classes(kind):
                yield ".__class__", kind, None

    def _variables(self, function: types.FunctionType) -> Iterator[_Child]:
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
            if cell != types.CellType():  # it has been assigned
                yield (
                    f".{name}",
                    cell.cell_contents,
                    functools.partial(setattr, cell, "cell_contents"),
                )
        for variables, name in user_code.global_variables(function):
            if (id(variables), name) not in self._seen_globals:
                self._seen_globals.add((id(variables), name))
                yield f"variable {name}", variables[name], _item_setter(variables, name)


def _environment_names(code: types.CodeType) -> list[str]:
    """Return the texts by which a function may set environment variables."""
    texts = code.co_consts if "environ" in code.co_names else ()
    return [text for text in texts if isinstance(text, str) and text.isidentifier()]


def _is_own_cache(value: Any) -> bool:
    code = getattr(value.__wrapped__, "__code__", None) if type(value) is _CACHED_FUNCTION else None
    return code is not None and user_code.is_user_file(code.co_filename)


def _cached_tensors(value: Any) -> dict[Any, Any] | None:
    """Return the table of a `functools.cache` of tensors. Other results may stand for a session."""
    if not _is_own_cache(value):
        return None
    *_, table = (t for t in gc.get_referents(value) if type(t) is dict and t is not vars(value))
    is_plain = all(map(plain_data.is_tensor, table.values())) and plain_data.summarize(table)
    return table if is_plain else None


def _item_setter(collection: Any, key: Any) -> Callable[[Any], object]:
    return functools.partial(operator.setitem, collection, key)


def _items(value: Any) -> Iterator[_Child]:
    bases: tuple[Any, ...] = (dict, FROZEN_DICT, list, tuple, collections.deque)
    for base in bases:
        if issubclass(type(value), base):
            if base.__len__(value) > _ITEMS_MAX:
                raise OverflowError
            is_mapping, is_frozen = base in (dict, FROZEN_DICT), base in (tuple, FROZEN_DICT)
            pairs = base.items(value) if is_mapping else enumerate(base.__iter__(value))
            for position, (key, item) in enumerate(list(pairs)):
                label = f"#{position}" if is_mapping and type(key) is not str else repr(key)
                yield f"[{label}]", item, None if is_frozen else _item_setter(value, key)


def _attributes(value: Any, names: Collection[str] | None) -> Iterator[_Child]:
    kind: Any = type(value)
    own = own_attributes(value)
    for group in ("_modules", "_parameters", "_buffers") if "_modules" in own else ():
        for name, item in list(own.get(group, {}).items()):
            yield f".{name}", item, _item_setter(own[group], name)
    if _is_resource(kind) and names is None:  # only what the script's subclass adds
        libraries = set(kind.__mro__).difference(user_code.user_classes(kind))
        names = user_code.mentioned_names(kind).difference(
            *map(user_code.names_in_class, libraries)
        )
    for name, item in {**own, **_hooks(own)}.items():
        # Lightning leaves a module's own `forward` behind as an attribute.
        is_own_method = type(item) is types.MethodType and item.__func__ is getattr(kind, name, 0)
        is_listed = name in names if names is not None else not _is_internal(kind, name)
        if is_listed and not is_own_method:
            yield f".{name}", item, functools.partial(object.__setattr__, value, name)


def _hooks(attributes: dict[str, Any]) -> dict[str, Any]:
    """Return a layer's hooks by name, because libraries register the same hook again and again."""
    hooks = (hook for name in _HOOKS for hook in attributes.get(name, {}).values())
    return {_name_of_hook(hook): hook for hook in hooks}


def _name_of_hook(hook: Any) -> str:
    if is_instance(hook, (*_FUNCTIONS, type)):
        return str(getattr(hook, "__qualname__", type(hook).__name__))
    return str(own_attributes(hook).get("__qualname__", type(hook).__name__))


@functools.lru_cache(maxsize=16_384)
def _is_internal(kind: Any, name: str) -> bool:
    patterns = (_INTERNALS.get(base.__name__) for base in kind.__mro__)
    return any(pattern is not None and pattern.match(name) for pattern in patterns)


@functools.lru_cache(maxsize=1024)
def _is_resource(kind: Any) -> bool:
    return _RESOURCE_MODULES.match(str(kind.__module__)) is not None or any(
        base.__name__ in _FRAMEWORK_CLASSES and user_code.package_of(base) in user_code.FRAMEWORKS
        for base in kind.__mro__
    )


def _describe(value: Any) -> tuple[str, str]:
    """Return the kind and the digest of a value that is not plain data."""
    kind: Any = type(value)
    if plain_data.is_tensor(value):
        return FOREIGN, plain_data.tensor_summary(value).digest
    if _is_own_cache(value):
        return FOREIGN, str(0 if _cached_tensors(value) else value.cache_info().currsize)
    is_read_file = is_instance(value, io.IOBase) and not value.closed and not value.writable()
    if _is_resource(kind) and not is_read_file:
        return RESOURCE, kind.__name__
    if kind in _FUNCTIONS:
        name = getattr(value, "__qualname__", "")
        # Pickle stores a module's function by its name.
        is_global = kind is types.FunctionType and name.isidentifier()
        return DATA if is_global else OBJECT, name
    package = user_code.package_of(kind)
    is_iterator = hasattr(kind, "__next__") and not user_code.user_classes(kind)
    if package == "queue" and getattr(value, "unfinished_tasks", None) == 0:
        return FOREIGN, "idle queue"  # unused, or its consumer has finished every item
    if is_iterator or package in ("queue", "multiprocessing"):
        return UNKNOWN, kind.__name__
    for base in _COLLECTIONS:
        if issubclass(kind, base):
            return OBJECT, f"{kind.__name__} {base.__len__(value)}"
    bases = base_names(value)
    if "Optimizer" in bases:
        groups = [{**group, "params": None} for group in value.param_groups]
        state = plain_data.summarize([groups, list(value.state.values())])
        return FOREIGN, state.digest if state else kind.__name__
    if "Module" in bases and "_parameters" in vars(value):
        return OBJECT, f"{kind.__name__} {sorted(_hooks(vars(value)))}"
    is_readable = kind.__dictoffset__ or hasattr(kind, "__slots__")
    is_constant = callable(value) or hasattr(kind, "__get__") or package in _STATELESS_PACKAGES
    return OBJECT if is_readable or is_constant else UNKNOWN, kind.__name__
