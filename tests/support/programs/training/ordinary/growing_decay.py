"""A Trainer script that raises the optimizer's weight decay whenever training begins."""

from typing import Any

import tiny
import transformers


class Decay(transformers.TrainerCallback):
    def on_train_begin(self, *_: Any, optimizer: Any, **__: Any) -> None:
        optimizer.param_groups[0]["weight_decay"] += 0.1


tiny.train(tiny.Net(), Decay())
