"""A Trainer script that creates a per-process scratch folder at its first step."""

import os
import pathlib
from typing import Any

import tiny
import transformers


class Dump(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.last_step = None

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        folder = pathlib.Path(f"scratch-{os.getpid()}")
        if self.last_step is None:
            folder.mkdir()
        self.last_step = state.global_step
        (folder / "bias").write_text(str(model.head.bias))


tiny.train(tiny.Net(), Dump())
