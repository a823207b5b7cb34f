"""A Trainer script that halves a factor in the model once, after the warm-up, and logs that."""

import logging
from typing import Any

import tiny
import transformers

logger = logging.getLogger(__name__)


class Milestone(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.phase = "warm-up"

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        if self.phase == "warm-up" and state.global_step >= 2:
            logger.info("warm-up ended at step %d", state.global_step)
            self.phase = "main"
            model.scale *= 0.5


tiny.train(tiny.Net(), Milestone())
