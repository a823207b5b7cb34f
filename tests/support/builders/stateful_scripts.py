"""Generates training scripts whose callbacks share memory, create objects late and keep flags."""

import random
import textwrap
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple


class Feature(NamedTuple):
    """A callback's code. It sees `model`, `optimizer` and the number of the finished `step`."""

    create: str
    update: str
    result: str = "0"


FEATURES = {
    "teacher": Feature(
        "self.sources = list(model.student.state_dict().values())\n"
        "self.targets = list(model.teacher.state_dict().values())",
        "for s, t in zip(self.sources, self.targets): t.lerp_(s, 0.2)",
    ),
    "nested_views": Feature(
        "self.rows = {n: (p.detach(), [p.detach().clone()]) for n, p in model.named_parameters()}",
        "for live, (mean,) in self.rows.values(): mean.lerp_(live, 0.2)",
        "sum(mean.sum() for _, (mean,) in self.rows.values())",
    ),
    "parameters": Feature(
        "self.weights = {'all': list(model.student.parameters())}",
        "for weight in self.weights['all']: weight.mul_(0.99)",
    ),
    "flat": Feature(
        "self.flat = torch.zeros(4); self.halves = list(self.flat.split(2))",
        "self.halves[step % 2].add_(step)",
        "self.flat.sum()",
    ),
    "array": Feature("self.views = [model.student.bias.detach().numpy()]", "self.views[0] *= 0.9"),
    "rebound": Feature(
        "self.means = [p.detach() for p in model.student.parameters()]",
        "for i, p in enumerate(model.student.parameters()):\n"
        "    self.means[i] = (self.means[i] + p) / 2",
        "self.means[0].sum()",
    ),
    "momentum": Feature(
        "self.moments = None",
        "self.moments = self.moments or [s['exp_avg'] for s in optimizer.state.values()]\n"
        "for moment in self.moments: moment.mul_(0.5)",
    ),
    "ring": Feature(
        "self.ring = torch.zeros(7); self.queue_ptr = 0",
        "self.ring[self.queue_ptr] = step; self.queue_ptr = (self.queue_ptr + 1) % 7",
        "self.ring[0]",
    ),
    "noise": Feature(
        "self.noise = {'bias': torch.Generator().manual_seed(1)}",
        "model.student.bias.add_(torch.rand(1, generator=self.noise['bias']))",
    ),
    "averaged_model": Feature(
        "self.average = None",
        "if step >= 3:\n"
        "    self.average = self.average or torch.optim.swa_utils.AveragedModel(model.student)\n"
        "    self.average.update_parameters(model.student)",
        "self.average.module.bias",
    ),
    "session": Feature(
        "self.started = False",
        "if not self.started: os.environ['session'] = 'open'; self.started = True\n"
        "assert os.environ['session']",
    ),
    "counted_session": Feature(
        "self.calls = 0",
        "if self.calls == 0: os.environ.update(counted='open')\n"
        "self.calls += 1; assert os.environ['counted']",
    ),
    "copied_files": Feature(
        "self.copied = set()",
        "path = pathlib.Path(f'copy-{os.getpid()}-{step % 2}')\n"
        "if step % 2 not in self.copied: path.touch(); self.copied.add(step % 2)\n"
        "path.read_text()",
    ),
    "timer": Feature(
        "self.count = 0; self.origin = None",
        "if not self.count: self.origin = time.time()\nself.count += 1; time.time() - self.origin",
    ),
    "halved_once": Feature(
        "self.halved = False",
        "if step >= 2 and not self.halved: model.decay *= 0.5; self.halved = True\n"
        "model.student.bias.mul_(model.decay)",
    ),
    "initialized": Feature("self.bias = torch.nn.init.ones_(model.student.bias)", "pass"),
    "phase": Feature("pass", "if step == 2: model.is_robust = True"),
    "frozen": Feature("pass", "if step == 2: model.student.bias.requires_grad_(False)"),
}
MOMENTS = ("init", "start", "first_use")
"""The moments of a training run at which a generated callback can create its state."""

_HEAD = """
import json, os, pathlib, time, torch, {framework}

class Net({base}):
    def __init__(self):
        super().__init__()
        self.student = torch.nn.Linear(3, 1)
        self.teacher = torch.nn.Linear(3, 1).requires_grad_(False)
        self.decay, self.is_robust = 0.9, False

    def forward(self, x, labels):
        error = self.student(x) - labels
        return dict(loss=(error.abs() if self.is_robust else error.square()).mean())

    def training_step(self, batch, _):
        return self(**batch)

    def configure_optimizers(self):
        return torch.optim.Adam(self.student.parameters(), 0.05)

class Base({callback}):
    def on_train_begin(self, *_, **__):
        self.start()

    def on_train_start(self, *_):
        self.start()

    def on_step_end(self, args, state, control, optimizer, **_):
        self.update(state.global_step, optimizer)

    def on_train_batch_end(self, trainer, *_):
        self.update(trainer.global_step, trainer.optimizers[0])

torch.manual_seed(0)
model = Net()
data = [dict(x=row[:3], labels=row[3:]) for row in torch.randn(12, 4)]
callbacks = []
"""
_CALLBACK = """
class {name}(Base):
    def __init__(self):
{init}

    def start(self):
{start}

    @torch.no_grad()
    def update(self, step, optimizer):
{first_use}
{update}

    def result(self):
        return float({result})

callbacks.append({name}())
"""
_TRAINER = """
arguments = transformers.TrainingArguments(
    "out", max_steps=9, learning_rate=0.05, per_device_train_batch_size=4, use_cpu=True,
    report_to=[], disable_tqdm=True, save_strategy="no")
transformers.Trainer(model, arguments, train_dataset=data, callbacks=callbacks).train()
"""
_LIGHTNING = """
lightning.Trainer(
    default_root_dir="out", max_epochs=3, accelerator="cpu", logger=False, callbacks=callbacks[:],
    enable_progress_bar=False, enable_model_summary=False,
).fit(model, torch.utils.data.DataLoader(data, 4))
"""
_TAIL = """
os.makedirs("results", exist_ok=True)
results = [item.result() for item in callbacks] + [p.tolist() for p in model.parameters()]
pathlib.Path("results/state.json").write_text(json.dumps(results))
"""
_FRAMEWORKS = {
    "transformers": ("torch.nn.Module", "transformers.TrainerCallback", _TRAINER),
    "lightning": ("lightning.LightningModule", "lightning.Callback", _LIGHTNING),
}


@dataclass(frozen=True)
class StatefulScript:
    moments: dict[str, str]
    """The moment at which each feature creates its state, by the feature's name."""
    framework: str = "transformers"
    stop: int = 4

    @property
    def name(self) -> str:
        return "-".join([self.framework, *map("@".join, self.moments.items())])

    def write(self, path: Path, *, before_training: str = "") -> Path:
        base, callback, training = _FRAMEWORKS[self.framework]
        head = _HEAD.format(framework=self.framework, base=base, callback=callback)
        callbacks = [_callback(name, moment) for name, moment in self.moments.items()]
        path.write_text("".join([head, *callbacks, before_training, training, _TAIL]))
        return path


def generate(seed: int) -> StatefulScript:
    rng = random.Random(seed)
    names = [list(FEATURES)[seed % len(FEATURES)], *rng.sample(list(FEATURES), rng.randint(0, 1))]
    moments = {name: rng.choice(MOMENTS) for name in names}
    return StatefulScript(moments, rng.choice(list(_FRAMEWORKS)), rng.choice((3, 4, 5, 6)))


def _callback(name: str, moment: str) -> str:
    create, update, result = FEATURES[name]
    if moment == "first_use":
        attribute = create.removeprefix("self.").split()[0]
        create = f"if not hasattr(self, {attribute!r}):\n{textwrap.indent(create, '    ')}"
    bodies = {**dict.fromkeys(MOMENTS, "pass"), moment: create, "update": update}
    bodies = {key: textwrap.indent(body, " " * 8) for key, body in bodies.items()}
    return _CALLBACK.format(name=name.title().replace("_", ""), result=result, **bodies)
