"""A Trainer script that keeps its training phase in an environment variable."""

import os
from typing import Any

import tiny
import transformers


class Phase(transformers.TrainerCallback):
    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        if state.global_step == 2:
            os.environ["PHASE"] = "fine"
        model.scale = 0.5 if os.environ.get("PHASE") == "fine" else 1.0


tiny.train(tiny.Net(), Phase())
