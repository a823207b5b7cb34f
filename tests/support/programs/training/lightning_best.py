"""A Lightning script that ends with its best models, which are those of its first epochs."""

import common
import generated_parts as parts
import lightning
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning_parts import QUIET, Regression, Rows

lightning.seed_everything(0)
# The score falls, so the first epoch stays the best.
best = ModelCheckpoint("out/best", monitor="score", mode="max")
two_best = ModelCheckpoint("out/two", monitor="score", mode="max", save_top_k=2, every_n_epochs=2)
trainer = lightning.Trainer(max_epochs=6, logger=False, callbacks=[best, two_best], **QUIET)
trainer.fit(Regression(0.01), Rows())
for path in (best.best_model_path, *sorted(two_best.best_k_models)):
    common.report(f"weights {parts.best_weights(path)}")
