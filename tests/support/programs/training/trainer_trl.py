"""An ordinary script for TRL's SFTTrainer, a subclass of Trainer."""

import common
import datasets
import tokenizers
import trainer_parts
import transformers
import trl

options = common.argument_parser().parse_args()
words = {f"w{index}": index for index in range(common.VOCABULARY)}
tokenizer = transformers.PreTrainedTokenizerFast(
    tokenizer_object=tokenizers.Tokenizer(tokenizers.models.WordLevel(words, "w0")),
    eos_token="w0",
    pad_token="w0",
)
trainer = trl.SFTTrainer(
    model=trainer_parts.tiny_model(),
    args=trl.SFTConfig(**trainer_parts.settings(options, bf16=False, max_length=common.TOKENS)),
    train_dataset=datasets.Dataset.from_dict({"input_ids": common.Tokens().rows.tolist()}),
    processing_class=tokenizer,
    callbacks=[trainer_parts.Progress(options)],
)
trainer.train()
common.report_weights(trainer.model)
