"""Tracks which of a model's weights were initialized at random, without a chosen seed.

Before it resumes from a checkpoint, the training hook compares the model's initial weights with
those of the run that saved. Weights that were drawn without a seed may differ in every run, so the
comparison must leave them out.
"""

from __future__ import annotations

import functools
import time
import weakref
from typing import Any

# Seeds that people choose are below this value. The seeds that the hook draws are above it.
CHOSEN_SEED_MAX = 2**32
# A seed that equals a Unix time within the last day is taken to be `int(time.time())`.
_CLOCK_SEED_AGE_SECONDS = 86_400

_unseeded_modules: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()


def is_unseeded(seed: int) -> bool:
    """Return whether a seed was drawn at random or from the clock, and not chosen."""
    return seed >= CHOSEN_SEED_MAX or 0 <= time.time() - seed < _CLOCK_SEED_AGE_SECONDS


def follow_weights(torch: Any) -> None:
    """Remember which layers hold weights that were initialized without a seed."""
    register = getattr(torch.nn.modules.module, "register_module_parameter_registration_hook", None)
    if register is None:
        return

    def on_parameter(module: Any, *_: Any) -> None:
        if is_unseeded(torch.default_generator.initial_seed()):
            _unseeded_modules[id(module)] = module

    original = torch.nn.Module.load_state_dict

    @functools.wraps(original)
    def load_state_dict(self: Any, *arguments: Any, **keywords: Any) -> Any:
        result = original(self, *arguments, **keywords)
        forget_weights(self)
        return result

    register(on_parameter)
    torch.nn.Module.load_state_dict = load_state_dict


def has_unseeded_weights(module: Any) -> bool:
    """Return whether a layer's own weights say nothing about the training that it belongs to."""
    return id(module) in _unseeded_modules


def forget_weights(model: Any) -> None:
    """Note that a model's weights are no longer random, because they are loaded or trained."""
    for module in model.modules():
        _unseeded_modules.pop(id(module), None)
