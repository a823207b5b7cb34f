"""A Trainer script with a counter. The variable FAILURE names an error and its step."""

import os
from typing import Any

import generated_parts as parts
import torch
import transformers
from ordinary import tiny

ERRORS = {
    "bug": KeyError("baseline"),
    "gpu-memory": torch.OutOfMemoryError("CUDA out of memory."),
    "lost-gpu": RuntimeError("CUDA error: unspecified launch failure"),
}


class Schedule(transformers.TrainerCallback):
    def on_step_begin(self, args: object, state: Any, control: object, **__: object) -> None:
        model.scale *= 0.9
        name, _, step = os.environ.get("FAILURE", "").partition(" at step ")
        if step == str(state.global_step + 1):
            raise ERRORS[name]

    def on_step_end(self, *_: object, **__: object) -> None:
        parts.tick()


model = tiny.Net()
tiny.train(model, Schedule())
parts.record("case", model)
