"""Counts the steps of any PyTorch program, through PyTorch's global optimizer hooks."""

from __future__ import annotations

import functools
import os
import sys
import time
from typing import Any

from .device_time import DeviceTime
from .import_watcher import after_import
from .messages import describe, log
from .step_clock import StepClock
from .step_socket import StepSocket

_OPTIMIZERS_MAX = 10_000
"""Some programs have one optimizer per parameter."""


def patch(module: Any) -> None:
    """Register the hooks in the module `torch.optim.optimizer`."""
    if not hasattr(module, "register_optimizer_step_post_hook"):
        log("steps are not counted: that needs PyTorch 2.0 or later")
        return
    counter = _StepCounter()
    # `torch.compile` would compile the counter again at every step. The public decorator cannot be
    # imported while `torch` itself is being imported.
    uncompiled = getattr(sys.modules["torch"], "_disable_dynamo", lambda function: function)
    module.register_optimizer_step_pre_hook(uncompiled(lambda *_: counter.before_step()))
    module.register_optimizer_step_post_hook(
        uncompiled(lambda optimizer, *_: counter.after_step(optimizer))
    )
    os.register_at_fork(after_in_child=counter.reset)
    after_import("deepspeed.runtime.engine", functools.partial(_patch_deepspeed, counter))


def _patch_deepspeed(counter: _StepCounter, module: Any) -> None:
    """Count the engine's steps: ZeRO calls its optimizer once per group of parameters."""
    original = module.DeepSpeedEngine._take_model_step

    @functools.wraps(original)
    def take_model_step(engine: Any, *arguments: Any, **keywords: Any) -> Any:
        counter.is_in_engine = True
        try:
            result = original(engine, *arguments, **keywords)
        finally:
            counter.is_in_engine = False
        counter.before_step()
        counter.after_step(engine.optimizer)
        return result

    module.DeepSpeedEngine._take_model_step = take_model_step


class _StepCounter:
    """Counts training steps from the calls of `optimizer.step()`.

    A training step may call several optimizers, as a GAN does. So a new step is counted only when
    an optimizer is called that was already called in the present step.
    """

    def __init__(self) -> None:
        self._socket: StepSocket | None = None
        self.reset()

    def reset(self) -> None:
        """Start from zero. A forked process must not keep its parent's socket open."""
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self._clock = StepClock()
        self._device_time = DeviceTime()
        self.is_in_engine = False
        """DeepSpeed is taking a step, so its own calls of the optimizer are ignored."""
        self._stepped: set[int] = set()
        """The ids of the optimizers that were called in the present step."""
        self._is_in_step = False

    def before_step(self) -> None:
        self._is_in_step = not self.is_in_engine

    def after_step(self, optimizer: object) -> None:
        if not self._is_in_step:
            return  # this `step()` wraps another, which was counted
        self._is_in_step = False
        is_first = not self._stepped
        if is_first or id(optimizer) in self._stepped or len(self._stepped) >= _OPTIMIZERS_MAX:
            self._stepped.clear()
            self._clock.count(time.monotonic())
            for ended_at_seconds in self._device_time.finished_steps(optimizer):
                self._clock.time(ended_at_seconds)
        self._stepped.add(id(optimizer))
        if is_first:
            try:
                self._socket = StepSocket(self._clock)
            except (OSError, RuntimeError) as error:
                log(f"steps are not reported to the agent: {describe(error)}")
