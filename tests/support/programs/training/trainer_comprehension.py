"""A Trainer script with a comprehension on the line of its only call."""

import common
import trainer_parts

if __name__ == "__main__":
    trainer = trainer_parts.make_trainer(common.argument_parser().parse_args())
    trainer.train(ignore_keys_for_eval=[f"past_{name}" for name in ("keys", "values")])
    common.report_weights(trainer.model)
