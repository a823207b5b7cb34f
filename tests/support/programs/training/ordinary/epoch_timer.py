"""A Lightning script that prints how long each epoch took."""

import time

import tiny


class Module(tiny.Module):
    def on_train_epoch_start(self) -> None:
        self.began = time.time()  # noqa: TID251

    def on_train_epoch_end(self) -> None:
        print(f"the epoch took {time.time() - self.began:.1f} s")  # noqa: TID251


tiny.fit(Module())
