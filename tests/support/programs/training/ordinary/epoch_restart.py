"""A Lightning script that resets counters, and changes the optimizer and weights, every epoch."""

import time

import lightning
import tiny
import torch


class Restart(lightning.Callback):
    def on_train_epoch_start(self, trainer: lightning.Trainer, module: tiny.Module) -> None:
        self.began, self.batches = time.time(), 0  # noqa: TID251
        trainer.optimizers[0].param_groups[0]["lr"] *= 0.5
        trainer.optimizers[0].state.clear()
        module.net.head.weight.data.add_(torch.randn(1, 8), alpha=0.1)

    def on_train_batch_end(
        self, trainer: lightning.Trainer, module: tiny.Module, *_: object
    ) -> None:
        self.batches += 1
        module.net.scale = 1 / self.batches
        print(f"{time.time() - self.began:.1f} s")  # noqa: TID251


tiny.fit(tiny.Module(), Restart())
