"""Generates training scripts whose calls are skipped, reordered or changed between attempts.

A script reads its calls from `plan.json`. Each call seeds itself, so its result depends on its own
entry alone, and an undisturbed run of the last plan is the reference.
"""

import random
import textwrap
from dataclasses import dataclass

STEPS = 8
_CALL = {"data": 1, "rate": 0.05, "seed": 1, "scale": 1.0, "width": 4}
_OTHER_VALUES = {
    "data": (2, 3, 4),
    "rate": (0.1, 0.2, 0.3),
    "seed": (2, 3, 4),
    "scale": (2.0, 3.0, 4.0),
    "width": (5, 6, 7),
}

_HEAD = """
import datetime, json, pathlib
import generated_parts as parts
import torch

class Net({base}):
    def __init__(self, width, rate):
        super().__init__()
        self.layers = parts.network(width)
        self.rate = rate

    def forward(self, x, labels):
        return {{"loss": SCALE * (self.layers(x) - labels).square().mean()}}
"""
_TRAINER = """
class Progress(transformers.TrainerCallback):
    def on_step_end(self, *_, **__):
        parts.tick()
"""
_TRAINER_CALL = """
arguments = transformers.TrainingArguments(
    folder, max_steps={steps}, learning_rate=call["rate"], per_device_train_batch_size=parts.BATCH,
    logging_steps=3, use_cpu=True, report_to=[], disable_tqdm=True, **{settings!r})
trainer = transformers.Trainer(
    model, arguments, train_dataset=data, eval_dataset=parts.rows(9, 4), callbacks=[Progress()])
parts.record_trainer(call["name"], trainer, trainer.train())
"""
_LIGHTNING = """
    def training_step(self, batch, _):
        loss = self(**batch)["loss"]
        self.log("loss", loss, on_epoch=True, batch_size=parts.BATCH)
        return loss

    def validation_step(self, batch, _):
        self.log("score", self(**batch)["loss"], batch_size=parts.BATCH)

    def optimizer_step(self, *arguments, **keywords):
        super().optimizer_step(*arguments, **keywords)
        parts.tick()

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), lr=self.rate)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)]
"""
_LIGHTNING_CALL = """
trainer = lightning.Trainer(
    default_root_dir=folder, max_steps={steps}, accelerator="cpu", log_every_n_steps=1,
    enable_progress_bar=False, enable_model_summary=False, **{settings!r},
    callbacks=[lightning.pytorch.callbacks.ModelCheckpoint(**{checkpoints!r})])
loader = torch.utils.data.DataLoader(data, parts.BATCH, shuffle={shuffle})
trainer.fit(model, loader, torch.utils.data.DataLoader(parts.rows(9, 4), parts.BATCH))
parts.record_lightning(call["name"], trainer)
"""
_BEST = {
    "eval_strategy": "steps",
    "eval_steps": 2,
    "save_steps": 2,
    "load_best_model_at_end": True,
    "metric_for_best_model": "loss",
}
_TRAINER_SETTINGS = (
    {},
    {"save_strategy": "no"},
    {"save_steps": 2, "save_total_limit": 3},
    {"gradient_accumulation_steps": 3, "save_steps": 3},
    {"eval_strategy": "epoch", "save_strategy": "epoch", "eval_on_start": True},
    _BEST,
    _BEST | {"save_total_limit": 1, "greater_is_better": True},
)
_LIGHTNING_SETTINGS = ({}, {"accumulate_grad_batches": 2}, {"val_check_interval": 2})
_LIGHTNING_CHECKPOINTS = (
    {},
    {"monitor": "score"},
    {"monitor": "score", "mode": "max", "save_top_k": 2, "save_last": True},
    {"every_n_train_steps": 2},
)
_FOLDERS = {
    "shared": '"out"',
    "own": '"out/" + call["name"]',
    "dated": 'f"out/{datetime.datetime.now():%Y%m%d-%H%M%S-%f}"',
}
_DATA = {"list": "{}", "stream": "parts.Stream({})", "augmented": "parts.Augmented({})"}
_LOOPS = {
    "for": "for call in calls:\n{indented}",
    "index": "for index in range(len(calls)):\n    call = calls[index]\n{indented}",
    "queue": "queue = iter(calls)\nwhile True:\n    call = next(queue, None)\n"
    "    if call is None:\n        break\n{indented}",
    "function": "def train(call):\n    global SCALE\n{indented}\n\nlist(map(train, calls))",
}


@dataclass(frozen=True)
class Script:
    source: str
    plans: list[list[dict]]
    """For each attempt, the training calls that the script makes."""
    stops: list[int]
    """For each attempt but the last, the number of steps after which it is stopped."""
    is_killed: bool
    """Whether the attempts are killed without a chance to save."""
    is_exact: bool
    """Whether the manual promises that this script gives the same result after a stop and resume.

    If so, a different result fails the test, even if the job warned of it.
    """
    has_fixed_files: bool
    """Whether the output files' names are independent of the time and of the order of the calls."""

    @property
    def repeats_no_step(self) -> bool:
        return len(self.plans[0]) == 1 and self.plans[0] == self.plans[-1] and not self.is_killed


def generate(seed: int) -> Script:
    rng = random.Random(seed)
    calls_count = rng.choice((1, 1, 2, 3))
    varied = rng.choice(list(_OTHER_VALUES))
    values = (_CALL[varied], *_OTHER_VALUES[varied])
    first = [{**_CALL, "name": f"call{n}", varied: values[n]} for n in range(calls_count)]
    behaviours = ("repeat", "change") if calls_count == 1 else ("repeat", "reorder", "change")
    behaviour = rng.choice(behaviours)
    is_skipping = calls_count > 1 and rng.random() < 0.6
    is_killed = rng.random() < 0.15
    # An unseeded run that starts over gets other random numbers, which no reference could predict.
    is_seeded = calls_count > 1 or behaviour == "change" or is_killed or rng.random() < 0.5
    folder = rng.choice(list(_FOLDERS))
    data = rng.choice(("list", "list", "list", "stream", "augmented"))

    stops = [rng.randint(1, STEPS * calls_count - 1)]
    if stops[0] % STEPS in (1, 2, 3, 4) and rng.random() < 0.4:
        stops.append(rng.randint(1, 3))
    later = [dict(call) for call in first]
    if behaviour == "reorder":
        later.reverse()
    elif behaviour == "change":
        later[(stops[0] - 1) // STEPS][varied] = values[-1]

    is_trainer = rng.random() < 0.5
    body = "\n".join(
        [
            'SCALE = call["scale"]',
            'torch.manual_seed(call["seed"]); random.seed(0)' if is_seeded else "random.seed(0)",
            'model = Net(call["width"], call["rate"])',
            "data = " + _DATA[data].format('parts.rows(call["data"])' if is_seeded else _SPLIT),
            f"folder = {_FOLDERS[folder]}",
            _framework_call(rng, is_trainer=is_trainer, is_stream=data == "stream"),
        ]
    )
    source = [
        "import random, transformers" if is_trainer else "import random, lightning",
        _HEAD.format(base="torch.nn.Module" if is_trainer else "lightning.LightningModule"),
        _TRAINER if is_trainer else _LIGHTNING,
        'calls = json.loads(pathlib.Path("plan.json").read_text())',
        'calls = [call for call in calls if not parts.is_done(call["name"])]' * is_skipping,
        _repeated(rng, body) if calls_count > 1 else f"(call,) = calls\n{body}",
    ]
    return Script(
        source="\n".join(source),
        plans=[first] + [later] * len(stops),
        stops=stops,
        is_killed=is_killed,
        is_exact=not is_killed and data != "augmented",
        has_fixed_files=folder == "own" or (folder == "shared" and behaviour == "repeat"),
    )


_SPLIT = 'torch.utils.data.random_split(parts.rows(call["data"], 16), [12, 4])[0]'


def _framework_call(rng: random.Random, *, is_trainer: bool, is_stream: bool) -> str:
    if is_trainer:
        return _TRAINER_CALL.format(steps=STEPS, settings=rng.choice(_TRAINER_SETTINGS))
    return _LIGHTNING_CALL.format(
        steps=STEPS,
        settings=rng.choice(_LIGHTNING_SETTINGS),
        checkpoints=rng.choice(_LIGHTNING_CHECKPOINTS),
        shuffle=not is_stream and rng.random() < 0.7,
    )


def _repeated(rng: random.Random, body: str) -> str:
    return rng.choice(list(_LOOPS.values())).format(indented=textwrap.indent(body, "    "))
