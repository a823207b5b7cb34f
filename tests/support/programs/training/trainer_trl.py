"""An ordinary script for TRL's SFTTrainer, a subclass of Trainer."""

import common
import datasets
import generated_parts
import peft
import tokenizers
import trainer_parts
import transformers
import trl

if __name__ == "__main__":
    parser = common.argument_parser()
    parser.add_argument("--lora", action="store_true")
    options = parser.parse_args()
    lora = peft.LoraConfig(
        r=2, target_modules=["c_attn", "c_fc"], fan_in_fan_out=True, task_type="CAUSAL_LM"
    )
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
        peft_config=lora if options.lora else None,
        callbacks=[trainer_parts.Progress(options)],
    )
    generated_parts.record_trainer("trl", trainer, trainer.train())
    common.report_weights(trainer.model)
