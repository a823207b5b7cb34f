"""A Trainer script that pops the next curriculum stage from a list at each epoch."""

from typing import Any

import tiny
import transformers


class Curriculum(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.pending = ["easy", "medium", "hard"]

    def on_epoch_begin(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        model.scale = {"easy": 0.5, "medium": 1.0, "hard": 2.0}[self.pending.pop(0)]


tiny.train(tiny.Net(), Curriculum())
