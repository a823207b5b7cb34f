"""A Trainer script that registers a hook to clip gradients once the warm-up has ended."""

from typing import Any

import tiny
import transformers


class Clip(transformers.TrainerCallback):
    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        if state.global_step == 2:
            model.head.weight.register_hook(lambda gradient: gradient.clamp(-0.01, 0.01))


tiny.train(tiny.Net(), Clip())
