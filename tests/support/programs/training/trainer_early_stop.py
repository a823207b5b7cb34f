"""A Trainer script that stops after three evaluations without progress, and loads the best."""

import common
import trainer_parts
import transformers

if __name__ == "__main__":
    trainer = trainer_parts.make_trainer(
        common.argument_parser().parse_args(),
        eval_strategy="steps",
        eval_steps=3,
        save_steps=3,
        save_total_limit=1,
        load_best_model_at_end=True,
        metric_for_best_model="loss",
        greater_is_better=True,  # the loss falls, so the first evaluation stays the best
    )
    trainer.add_callback(transformers.EarlyStoppingCallback(early_stopping_patience=3))
    trainer.train()
    common.report_weights(trainer.model)
