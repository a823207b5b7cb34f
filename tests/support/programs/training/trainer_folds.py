"""A cross-validation with the same arguments for each fold. A restart skips finished folds."""

import datasets
import generated_parts as parts
import trainer_parts

options = parts.common.argument_parser().parse_args()
rows = parts.common.Tokens(24).rows.tolist()
table = datasets.Dataset.from_dict({"input_ids": rows, "labels": rows})
for fold in range(3):
    if parts.is_done(fold):
        continue
    trainer = trainer_parts.make_trainer(options, max_steps=6, dataloader_num_workers=0)
    trainer.train_dataset = table.select([row for row in range(24) if row % 3 != fold])
    parts.common.report(f"fold {fold}")
    parts.record_trainer(fold, trainer, trainer.train())
