"""A Trainer script that saves every four steps, and resumes from its last checkpoint."""

import os

import common
import trainer_parts
from transformers.trainer_utils import get_last_checkpoint

if __name__ == "__main__":
    options = common.argument_parser().parse_args()

    last = get_last_checkpoint(options.output) if os.path.isdir(options.output) else None
    trainer = trainer_parts.make_trainer(options, save_steps=4, save_total_limit=2)
    trainer.train(resume_from_checkpoint=last)
    common.report_weights(trainer.model)
