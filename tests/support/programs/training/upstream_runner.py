"""Runs another project's unmodified training script, briefly, on the CPU and without a network.

    upstream_runner.py SCRIPT ARGUMENT...

Tiny generated models and data sets stand in for the downloads. The runner prints `step N` after
each optimizer step of this process, and records the weights and metrics of each training.
"""

import functools
import importlib
import importlib.util
import json
import os
import random
import runpy
import sys
import types
from pathlib import Path

import datasets
import generated_parts as parts
import tokenizers
import torch
import transformers
from torch.optim.optimizer import register_optimizer_step_post_hook

STEPS = 6
WORDS = [f"w{index}" for index in range(40)]
SPECIAL = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]"]
SIZES = {
    "vocab_size": len(SPECIAL + WORDS),
    "hidden_size": 16,
    "intermediate_size": 16,
    "num_hidden_layers": 2,
    "num_attention_heads": 2,
    "pad_token_id": 0,
}
DECODER = transformers.LlamaConfig(**SIZES, bos_token_id=2, eos_token_id=3, attention_dropout=0.1)
MODELS = {
    "decoder": lambda: transformers.LlamaForCausalLM(DECODER),
    "wide-encoder": lambda: transformers.BertModel(
        transformers.BertConfig(**SIZES | {"hidden_size": 768})
    ),
    "scorer": lambda: transformers.LlamaForSequenceClassification(
        transformers.LlamaConfig(**SIZES, eos_token_id=3, num_labels=1)
    ),
}
COLUMNS = {
    "text": ["text"],
    "prompts": ["prompt"],
    "preferences": ["prompt", "chosen", "rejected"],
    "unpaired": ["prompt", "completion", "label"],
    "answers": ["query", "response"],
    "chats": ["messages"],
    "instructions": ["instruction", "input", "output"],
    "sentence-transformers/stsb": ["sentence1", "sentence2", "score"],
    "mrpc": ["sentence1", "sentence2", "idx", "label"],
    "triplet": ["anchor", "positive", "negative"],
    "pair-class": ["premise", "hypothesis", "label"],
}
TIMES = ("time", "per_second")


def write_model(name):
    """Create a folder with this name, which the loaders prefer to the hub's model."""
    if os.path.exists(name):
        return
    vocabulary = {word: index for index, word in enumerate(SPECIAL + WORDS)}
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, "[UNK]"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=words, pad_token="[PAD]", eos_token="[SEP]", model_max_length=64
    )
    tokenizer.chat_template = "{% for m in messages %}{{ m.content }} [SEP] {% endfor %}"
    with torch.random.fork_rng():
        torch.manual_seed(len(name))
        encoder = functools.partial(transformers.BertForMaskedLM, transformers.BertConfig(**SIZES))
        MODELS.get(name.removeprefix("teacher-"), encoder)().save_pretrained(name)
    tokenizer.save_pretrained(name)


def load_dataset(path, name=None, *, split=None, **_):
    columns = COLUMNS.get(name) or COLUMNS[path]
    generator = random.Random(0)

    def cell(column):
        text = " " + " ".join(generator.choices(WORDS, k=5))
        if column == "messages":
            return [{"role": "user", "content": text}, {"role": "assistant", "content": text[:9]}]
        label = generator.random() < 0.5 if path == "unpaired" else generator.randrange(3)
        label = label % 2 if name == "mrpc" else label
        return {"score": generator.random(), "label": label}.get(column, text)

    def table(count):
        return datasets.Dataset.from_dict(
            {column: [cell(column) for _ in range(count)] for column in columns}
        )

    if split is not None:
        return table({"train": 10_000, "dev": 1000}[split] if name in COLUMNS else 64)
    if name == "mrpc":
        return datasets.DatasetDict(train=table(64), validation=table(8))
    return datasets.DatasetDict(train=table(64), test=table(8))


def write_text(path, lines_count):
    generator = random.Random(0)
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        lines = (" ".join(generator.choices(WORDS, k=9)) for _ in range(lines_count))
        path.write_text("\n".join(lines))


def replace_metrics():
    def compute(predictions, references):
        return {"f1": float((predictions == references).mean())}

    sys.modules["evaluate"] = module = types.ModuleType("evaluate")
    module.load = lambda *_: types.SimpleNamespace(compute=compute)


def replace_images():
    import torchvision

    def pixels(*shape):
        generator = torch.Generator().manual_seed(0)
        return torch.randint(256, shape, dtype=torch.uint8, generator=generator)

    def load_digits(self):
        count = 60_000 if self.train else 10_000
        return pixels(1000, 28, 28).repeat(count // 1000, 1, 1), pixels(count).long() % 10

    def init_photos(self, root, transform=None, target_transform=None, **_):
        self.transform, self.target_transform = transform, target_transform
        self.data, self.targets = pixels(64, 32, 32, 3).numpy(), [0] * 64

    torchvision.datasets.MNIST._check_exists = lambda _: True
    torchvision.datasets.MNIST._load_data = load_digits
    torchvision.datasets.CIFAR10.__init__ = init_photos
    loader = torch.utils.data.DataLoader
    original = loader.__init__

    @functools.wraps(original)
    def init_loader(self, *arguments, **keywords):
        if keywords.get("batch_size") == 256:
            keywords.update(batch_size=4, num_workers=min(1, keywords.get("num_workers", 0)))
        original(self, *arguments, **keywords)

    loader.__init__ = init_loader
    # These examples have no main guard, and their data exists only through the patches above.
    torch.multiprocessing.set_start_method("fork", force=True)


def seed_environments():
    import gym

    make = gym.make

    def make_seeded(name):
        environment = make(name)
        environment.reset(seed=0)
        environment.action_space.seed(0)
        return environment

    gym.make = make_seeded


def shorten_trainer(trainers):
    check_arguments, init = (
        transformers.TrainingArguments.__post_init__,
        transformers.Trainer.__init__,
    )

    def post_init(self):
        vars(self).update(max_steps=STEPS, logging_steps=2, use_cpu=True, fp16=False, bf16=False)
        vars(self).update(report_to=[], disable_tqdm=True)
        check_arguments(self)

    @functools.wraps(init)
    def init_trainer(self, *arguments, **keywords):
        if "tokenizer" in keywords:  # transformers 5 has renamed that option
            keywords["processing_class"] = keywords.pop("tokenizer")
        init(self, *arguments, **keywords)
        trainers.append(self)

    init_arguments = transformers.TrainingArguments.__init__

    @functools.wraps(init_arguments)
    def init_older_arguments(self, *arguments, logging_dir=None, **keywords):
        init_arguments(self, *arguments, **keywords)  # transformers 5 has dropped that option

    transformers.TrainingArguments.__init__ = init_older_arguments
    transformers.TrainingArguments.__post_init__ = post_init
    transformers.Trainer.__init__ = init_trainer


def shorten_lightning(package, results):
    trainer_class = importlib.import_module(package).Trainer
    init, tear_down = trainer_class.__init__, trainer_class._teardown
    limits = {f"limit_{stage}_batches": 2 for stage in ("val", "test", "predict")}

    @functools.wraps(init)
    def init_trainer(self, **keywords):
        keywords.update(limits, accelerator="cpu", val_check_interval=None)
        init(self, **{**keywords, "max_epochs": 2, "limit_train_batches": STEPS})

    def record(self):
        if self.state.fn == "fit":
            metrics = {name: float(value) for name, value in self.callback_metrics.items()}
            results.append([parts.weights_hash(self.lightning_module.state_dict()), metrics])
        tear_down(self)

    trainer_class.__init__, trainer_class._teardown = init_trainer, record


def history(trainer):
    return [
        {name: f"{value:.5g}" for name, value in entry.items() if not any(map(name.count, TIMES))}
        for entry in trainer.state.log_history
    ]


def main():
    trainers, results = [], []
    for name in os.environ["STAND_IN_MODELS"].split():
        write_model(name)
    datasets.load_dataset = load_dataset
    shorten_trainer(trainers)
    for package in ("lightning.pytorch", "pytorch_lightning"):
        shorten_lightning(package, results)
    if importlib.util.find_spec("torchvision"):
        replace_images()
    if "reinforce" in sys.argv[1]:
        seed_environments()
    if "monteclora" in sys.argv[1]:
        replace_metrics()
    if sys.argv[1].endswith("basics/transformer.py"):
        write_text(Path("data/wikitext-2.txt"), 15_000)
    if "sentences.txt" in sys.argv:
        write_text(Path("sentences.txt"), 400)
    if "seeded" in sys.argv:
        random.seed(0)
    register_optimizer_step_post_hook(lambda *_: parts.tick())
    sys.argv = sys.argv[1:]
    sys.path.insert(0, os.path.dirname(sys.argv[0]))
    runpy.run_path(sys.argv[0], run_name="__main__")
    results += [[parts.weights_hash(item.model.state_dict()), history(item)] for item in trainers]
    Path("results").mkdir(exist_ok=True)
    Path("results/upstream.json").write_text(json.dumps(results))


main()
