"""A Trainer script that rewrites a per-process file every six steps, and reads it at each step."""

import os
import pathlib
from typing import Any

import tiny
import transformers


class Lease(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.due = 0

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        path = pathlib.Path(f"lease-{os.getpid()}")
        if state.global_step >= self.due:
            path.write_text("valid")
            self.due = state.global_step + 6
        path.read_text()


tiny.train(tiny.Net(), Lease())
