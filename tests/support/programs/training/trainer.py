"""An ordinary Hugging Face Trainer script: it neither handles signals nor resumes."""

import json

import common
import trainer_parts

if __name__ == "__main__":
    parser = common.argument_parser()
    parser.add_argument(
        "--settings", type=json.loads, default={}, help="TrainingArguments, as JSON"
    )
    options = parser.parse_args()

    trainer = trainer_parts.make_trainer(options, **options.settings)
    trainer.train()
    common.report_weights(trainer.model)
