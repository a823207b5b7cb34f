"""A Lightning script that tightens the trainer's gradient clipping after the warm-up."""

from typing import Any

import lightning
import tiny


class Clip(lightning.Callback):
    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        if trainer.global_step == 2:
            trainer.gradient_clip_val = 0.05


tiny.fit(tiny.Module(), Clip(), gradient_clip_val=5.0)
