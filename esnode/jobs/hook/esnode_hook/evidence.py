"""The evidence that tells one `train()` or `fit()` call from all others.

The training hook resumes a call from its checkpoint after the job restarts. Loading another call's
checkpoint would silently give a wrong model, so the hook stores *evidence* with each checkpoint:
hashes of the call's code, data, settings and place in the script. The next *attempt* (start of the
job) gathers the evidence again and compares. `began_unix_seconds` is the time of the job's first
training call; dates from then on are masked before hashing, because they change between attempts.

A call gets a checkpoint only if all of this is the same as when it was saved:

- The command line, the calling functions, and the variables of the loops around the call.
- The trainer's settings, and the model's attributes, shapes and initial weights. Weights that were
  drawn without a seed are left out.
- The data sets: their attributes, and samples of their tensors, tables, files and directories.
- The code of the script's own model, data and trainer classes, with the globals that it uses.
- In a loop, also the output folder, the callbacks and the functions' arguments. Outside a loop, a
  difference in those only causes a warning.
"""

from __future__ import annotations

import json
import numbers
import os
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from . import environment, random_weights, sampling
from .call_place import Place, current_place
from .dictionary_order import canonical
from .digest import Digester, base_names, short_hash
from .inspection import is_instance
from .reachable_state import Root
from .volatile import Volatile

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

COMMAND_LINE = "the command line"
CALLERS = "the calling code"
LOOP_VARIABLE = "loop variable "
COUNTER = "#"
"""Marks the hash of an integer loop variable, which may count from 0 again in the next attempt."""
_NAMES_SHOWN = 3
# The names of a call's data objects that supply no training batches, such as `eval_dataset`.
_NOT_TRAINING_DATA = re.compile(r"(datamodule\.)?_?(eval|val|test|data_collator)")


@dataclass
class Evidence:
    """Hashes, by the name under which a difference is reported."""

    required: dict[str, str] = field(default_factory=dict)
    """A difference proves another training."""
    advisory: dict[str, str] = field(default_factory=dict)
    """Usually without effect on the model, such as the attributes of a callback."""
    files: dict[str, str] = field(default_factory=dict)
    """Compared only if a file exists in both attempts: the first attempt may create a cache."""
    start: str = ""
    """The initial weights and the seed, even if they are random."""
    folder: str = ""
    """The output folder, without its date."""
    is_repeated: bool = False
    """The call is made in a loop."""
    has_index: bool = False
    """That loop names its iteration, with a `for` target or a counter."""
    is_sweep: bool = False
    """That loop is Hydra's, whose runs differ in their configuration."""

    def differences(self, other: Evidence) -> list[str]:
        """Return the names of the differences that rule out a resume."""
        names = differences(self.required, other.required)
        names += [
            name for name, found in self.files.items() if other.files.get(name, found) != found
        ]
        if self.is_repeated and self.folder != other.folder:
            names.append("the output folder")
        return names


class Origin(NamedTuple):
    """The evidence that only the calling process has. Lightning may train in other processes."""

    required: dict[str, str]
    advisory: dict[str, str]
    is_repeated: bool
    has_index: bool
    process_seed: tuple[str, int]
    """A name that the process has in every attempt, and the seed of its random generators."""
    is_sweep: bool = False
    is_trial: bool = False
    """The call belongs to a trial of Optuna."""
    older: Origin | None = None
    """What esnode 0.7.0 found instead, if that differs."""


class Subject(NamedTuple):
    """The objects of a call, as a framework's adapter finds them."""

    model: Any
    settings: Mapping[str, Any]
    data: Mapping[str, Any]
    callbacks: Iterable[Any]
    folder: str
    sources: Mapping[str, Any]
    """The objects that deliver the batches. Their state depends on how far the loader has read."""
    roots: Mapping[str, Root]
    """The trainer and its optimizers, without the state that the framework itself continues."""


def differences(first: Mapping[str, str], second: Mapping[str, str]) -> list[str]:
    """Return the names whose hashes differ."""
    names = {**first, **second}
    return [name for name in names if canonical(first.get(name)) != canonical(second.get(name))]


def listed(names: list[str]) -> str:
    """Join the first few names for a message."""
    more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
    return ", ".join(names[:_NAMES_SHOWN]) + more


def command_line_hash(began_unix_seconds: float) -> str:
    """Hash the script's name and arguments, without those that the agent adds for a resume."""
    script, *arguments = sys.argv or [""]
    if "ipykernel" in script:
        arguments = []  # a notebook's kernel is given a connection file with a random name
    added = json.loads(os.environ.get(environment.RESUME_ARGUMENTS) or "[]")
    if added and arguments[-len(added) :] == added:
        del arguments[-len(added) :]
    volatile = Volatile(began_unix_seconds)
    return short_hash(repr([os.path.basename(script), *map(volatile.text, arguments)]))


def find_origin(began_unix_seconds: float, folder: str, process_seed: tuple[str, int]) -> Origin:
    """Describe the running call's place in the job."""
    place, older_place = current_place(), current_place(is_any_comprehension_a_loop=True)
    origin = _origin_at(place, began_unix_seconds, folder, process_seed)
    if (place.is_repeated, place.loop_variables.keys()) == (
        older_place.is_repeated,
        older_place.loop_variables.keys(),
    ):
        return origin
    return origin._replace(older=_origin_at(older_place, began_unix_seconds, folder, process_seed))


def _origin_at(
    place: Place, began_unix_seconds: float, folder: str, process_seed: tuple[str, int]
) -> Origin:
    digester = Digester(Volatile(began_unix_seconds, [folder]))
    required = {
        COMMAND_LINE: command_line_hash(began_unix_seconds),
        CALLERS: digester.of(place.callers),
    }
    for name, value in place.loop_variables.items():
        # A date is no time stamp here: the loop may run over days.
        kind = COUNTER if is_instance(value, numbers.Integral) else ""
        required[LOOP_VARIABLE + name] = kind + Digester(Volatile()).of(value)
    advisory = digester.of_each("argument ", place.arguments)
    is_trial = any("BaseTrial" in base_names(value) for value in place.arguments.values())
    return Origin(
        required,
        advisory,
        place.is_repeated,
        place.has_index,
        process_seed,
        place.is_sweep,
        is_trial,
    )


def gather(began_unix_seconds: float, origin: Origin, subject: Subject) -> Evidence:
    """Return the evidence of a call that is about to start."""
    digester = Digester(Volatile(began_unix_seconds, [subject.folder]))
    model = subject.model
    seed = sys.modules["torch"].initial_seed()
    required = {
        **origin.required,
        **digester.of_each("", subject.settings),
        **digester.of_each("", subject.data, is_data=True),
        **digester.of_each("model.", digester.attributes(model)),
        "the model's code": digester.of(type(model)),
        "the seed": "" if random_weights.is_unseeded(seed) else str(seed),
    }
    advisory = {
        **origin.advisory,
        **digester.of_each("callback ", _by_class(subject.callbacks), has_hooks=True),
        "the model's hooks": digester.of(type(model), has_hooks=True),
    }
    if origin.is_repeated:  # in a sweep, anything may be the parameter
        required.update(advisory)
        advisory.clear()
    if source := vars(model).get("name_or_path"):
        for path in sorted(Path(source).glob("*.safetensors")):
            digester.add_file(str(path))
    weights = [sampling.tensor_sample(parameter) for parameter in model.parameters()]
    return Evidence(
        required=required,
        advisory={**advisory, **digester.variables},
        files=digester.files,
        start=short_hash(repr([seed, weights])),
        folder=Volatile(began_unix_seconds).text(os.path.normpath(subject.folder)),
        is_repeated=origin.is_repeated,
        has_index=origin.has_index,
        is_sweep=origin.is_sweep,
    )


def training_data(subject: Subject) -> dict[str, Any]:
    """Return the objects from which the training batches come."""
    return {name: item for name, item in subject.data.items() if not _NOT_TRAINING_DATA.match(name)}


def is_data_visible(began_unix_seconds: float, subject: Subject) -> bool:
    """Return whether the evidence includes training data. That of a database is not included."""
    digester = Digester(Volatile(began_unix_seconds, [subject.folder]))
    digester.of_each("", training_data(subject), is_data=True)
    return digester.has_seen_rows


def state_roots(subject: Subject) -> dict[str, Root]:
    """Return the objects from which the state of a training can be reached, by name."""
    callbacks = _by_class(subject.callbacks)
    return {
        "model": Root(subject.model),
        **{name: Root(value) for name, value in {**subject.sources, **callbacks}.items()},
        **subject.roots,
    }


def _by_class(values: Iterable[Any]) -> dict[str, Any]:
    """Name each object by its class. A repeated class gets a number: `Callback#2`."""
    found: dict[str, Any] = {}
    for value in values:
        name = type(value).__name__
        found[f"{name}#{len(found)}" if name in found else name] = value
    return found
