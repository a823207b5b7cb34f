"""A Lightning script that halves the learning rate at the start of each epoch."""

import tiny


class Module(tiny.Module):
    def on_train_epoch_start(self) -> None:
        for group in self.trainer.optimizers[0].param_groups:
            group["lr"] *= 0.5


tiny.fit(Module())
