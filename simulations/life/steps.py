"""Sequences of operations: drawn from a seed, written as text, and read back."""

import random
from collections.abc import Iterable, Iterator
from zlib import crc32

from simulations.life import (  # noqa: F401  # each registers its operations
    burst_operations,
    cabling_operations,
    defect_operations,
    feed_operations,
    ignore_operations,
    incidents,
    job_operations,
    missing_gpu_operations,
    mixed_queue_operations,
    node_fault_operations,
    operator_operations,
    pipeline_operations,
    price_operations,
    queue_operations,
    rack_meter_operations,
    second_feed_operations,
    sharing_operations,
    site_age_operations,
    slow_fault_operations,
    upkeep_operations,
    usage_operations,
    wait_operations,
    wiring_operations,
)
from simulations.life.operations import OPERATIONS

Step = tuple[str, ...]
"""An operation's name and its arguments."""

_FEATURE_RATIO = 0.35
_RARE_FEATURES = {
    "bursts": 0.1,
    "cabling": 0.3,
    "feeds": 0.2,
    "gpu-drains": 0.2,
    "ignored-conditions": 0.1,
    "lost-gpus": 0.2,
    "rack-meter": 0.15,
    "maintenance": 0.2,
    "missing-gpus": 0.1,
    "node-faults": 0.2,
    "operators": 0.25,
    "phases": 0.25,
    "prices": 0.1,
    "queue": 0.15,
    "rows": 0.3,
    "second-feed": 0.2,
    "second-writer": 0.15,
    "site-age": 0.1,
    "slow-faults": 0.1,
    "sweeps": 0.1,
    "usage-copies": 0.1,
}
_JOINT_FEATURES = (
    "base", "calibration", "heat", "jobs", "join", "keys", "ledgers", "limits", "losses", "modes",
    "partitions", "policies", "reboots", "remove", "restarts", "usage",
)  # fmt: skip
"""Never add to these. Any other feature has its own generator, so the seeds that do not use a new
feature keep their lives."""
_OPENING = (
    "add-key",
    "budget",
    "drain-gpu",
    "rename",
    "low-reserve",
    "apply-site",
    "wire",
    "cable",
    "fallback",
    "second-feed",
    "lose-second-feed",
)
"""Most lives try these first, because many other operations need them."""
_OPENING_RATIO = 0.8
_PAUSES_SECONDS = (0, 0, 0, 1, 1, 3, 3, 10)
_TURN_SEEDS = 20
"""Each operation is due once in this many consecutive seeds, whatever their features."""
_EXTRA_TURNS = {11: "boot-without-gpu"}
"""By `seed % _TURN_SEEDS`. This operation needs two GPUs per server, which seeds 11 and 31 have,
but not seeds 1 and 21, in which it is due."""
_OPENING_TURNS = (
    "handover", "crash-migration", "lose-reader", "fork-budget", "switch-mode", "blackout",
    "lose-pdu", "crash-migration", "shutdown", "",
)  # fmt: skip
"""Seeds take turns to begin with these, because earlier faults would hide what they check."""
_DRILL_TURNS = (
    "budget n1 0.4 0 admin 0; contend c waiting; reboot c offline; reboot c *",
    "outage c *; stop-job c *; wake *",
    "finish-during b *; reboot once *; interrupt d * * *",
    "drain-busy *; step-clock timed *; reboot timed *",
    "miss-cut *; finish-during a stop; outage once *; interrupt c * * *",
)
"""Seeds take turns to go on with these, in a repaired cluster. The seed chooses each `*`."""


def drill_steps(seed: int) -> list[Step]:
    """Return what follows the opening."""
    rng = random.Random(f"{seed}/drill")
    steps = []
    for text in _DRILL_TURNS[seed % len(_DRILL_TURNS)].split(";"):
        name, *words = text.split()
        pairs = zip(words, _draw_step(name, rng)[1:], strict=True)
        steps.append((name, *(drawn if word == "*" else word for word, drawn in pairs)))
    return steps


def due_steps(seed: int) -> list[Step]:
    """Return the operations whose turn it is, so that none is rare."""
    rng = random.Random(f"{seed}/turns")
    names = [name for name in OPERATIONS if (seed + crc32(name.encode())) % _TURN_SEEDS == 0]
    rng.shuffle(names)
    steps = [_draw_step(name, rng) for name in names if name not in ("wait", *_OPENING_TURNS)]
    if extra := _EXTRA_TURNS.get(seed % _TURN_SEEDS):
        steps.insert(0, _draw_step(extra, rng))  # a life takes its due steps from the end
    return steps


def opening_steps(seed: int) -> list[Step]:
    """Return what a life begins with."""
    name = _OPENING_TURNS[seed % len(_OPENING_TURNS)]
    return [_draw_step(name, random.Random(f"{seed}/opening")), ("wait", "1")] if name else []


def _draw_step(name: str, rng: random.Random) -> Step:
    return (name, *(str(rng.choice(values)) for values in OPERATIONS[name].choices.values()))


def draw_steps(seed: int, feature: str | None = None) -> Iterator[Step]:
    """Yield operations without end, from a random selection of the features, and this one."""
    rng = random.Random(f"{seed}/steps")
    used = {"base", feature, *(joint for joint in _JOINT_FEATURES if rng.random() < _FEATURE_RATIO)}
    features = {operation.feature for operation in OPERATIONS.values()}
    used |= {
        other
        for other in features - {*_JOINT_FEATURES}
        if random.Random(f"{seed}/{other}").random() < _RARE_FEATURES.get(other, _FEATURE_RATIO)
    }
    names = [name for name, operation in OPERATIONS.items() if operation.feature in used]
    weights = [OPERATIONS[name].weight for name in names]
    opening = [name for name in _OPENING if name in names and rng.random() < _OPENING_RATIO]
    while True:
        name = opening.pop(0) if opening else rng.choices(names, weights)[0]
        yield _draw_step(name, rng)


def draw_pauses(seed: int) -> Iterator[Step | None]:
    """Yield what follows each operation: a wait, or nothing."""
    rng = random.Random(f"{seed}/pauses")
    while True:
        seconds = rng.choice(_PAUSES_SECONDS)
        yield ("wait", str(seconds)) if seconds else None


def arguments_of(step: Step) -> list[object]:
    """Return a step's arguments, or raise `ValueError`."""
    name, *words = step
    if name not in OPERATIONS:
        raise ValueError(f"unknown operation {name!r}; choose from: {', '.join(OPERATIONS)}")
    choices = OPERATIONS[name].choices
    if len(words) != len(choices):
        raise ValueError(
            f"{' '.join(step)!r}: expected {' '.join((name, *map(str.upper, choices)))}"
        )
    arguments = []
    for word, (parameter, values) in zip(words, choices.items(), strict=True):
        known = {str(value): value for value in values}
        if word not in known:
            raise ValueError(f"{' '.join(step)!r}: {parameter} must be one of {', '.join(known)}")
        arguments.append(known[word])
    return arguments


def format_steps(steps: Iterable[Step]) -> str:
    """Return the text that `parse_steps` reads."""
    return "; ".join(" ".join(step) for step in steps)


def parse_steps(text: str) -> tuple[Step, ...]:
    """Read steps that are separated by semicolons, or raise `ValueError`."""
    steps = tuple(tuple(part.split()) for part in text.split(";") if part.strip())
    for step in steps:
        arguments_of(step)
    return steps
