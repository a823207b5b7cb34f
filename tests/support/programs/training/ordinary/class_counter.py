"""A Trainer script whose callback counts steps in a private class attribute."""

from typing import Any

import tiny
import transformers


class Anneal(transformers.TrainerCallback):
    _steps = 0

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        Anneal._steps += 1
        model.scale = 0.9**Anneal._steps


tiny.train(tiny.Net(), Anneal())
