"""A Trainer script that anneals a factor over the tokens that remain when training starts."""

from typing import Any

import tiny
import transformers


class Anneal(transformers.TrainerCallback):
    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self.budget = (state.max_steps - state.global_step) * 2048
        self.tokens = 0

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        self.tokens += 2048
        model.scale = 2 - self.tokens / self.budget


tiny.train(tiny.Net(), Anneal())
