"""A Trainer script that reinitializes the model's last layer every five steps, by a countdown."""

from typing import Any

import tiny
import transformers


class Reset(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.countdown = 5

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        self.countdown -= 1
        if self.countdown == 0:
            model.head.reset_parameters()
            self.countdown = 5


tiny.train(tiny.Net(), Reset())
