"""A Trainer script whose callback cycles through scale factors in a list subclass with an index."""

from typing import Any

import tiny
import transformers


class Cycle(list[float]):
    position = 0

    def take(self) -> float:
        self.position += 1
        return self[self.position % len(self)]


class Scales(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.scales = Cycle([1.0, 0.5, 2.0])

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        model.scale = self.scales.take()


tiny.train(tiny.Net(), Scales())
