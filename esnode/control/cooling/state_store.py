"""What thermal care has to know after a restart, in one small file of the state folder.

Its own file because a restart cools nothing: without it the next agent would give a hot GPU its
work and its watts back. It also holds what each limit was before this agent lowered it, so that no
cut outlives its reason for longer than there is no agent. It must not know what is done about heat.
"""

import contextlib
import json
import math
from collections.abc import Iterable, Mapping
from pathlib import Path

from cluster.base.files import replace_file
from cluster.base.structs import dataclass
from esnode.control.cooling.policy import Kept

FILE = "heat.json"
"""In the folder of `esnode control`."""
SCHEMA = "esnode.heat/1"


class BadHeatMemory(ValueError):
    """The file is none of ours; one line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HeatMemory:
    """All of it."""

    kept: tuple[Kept, ...] = ()
    befores: tuple[tuple[str, int], ...] = ()
    """(GPU, its limit before this agent lowered it, in watts)."""


def read_heat(folder: Path, unix_seconds: float) -> HeatMemory:
    """What was kept; nothing where nothing was.

    Raises:
        BadHeatMemory: it is damaged, or a later version wrote it.
        OSError: it cannot be read.
    """
    try:
        text = (folder / FILE).read_bytes()
    except FileNotFoundError:
        return HeatMemory()
    try:
        document = json.loads(text)
    except (ValueError, RecursionError):
        raise BadHeatMemory("it is no JSON") from None
    if not isinstance(document, dict) or document.get("schema") != SCHEMA:
        raise BadHeatMemory(f"schema: {SCHEMA} is needed")
    gpus = document.get("gpus")
    if not isinstance(gpus, list) or not all(isinstance(one, dict) for one in gpus):
        raise BadHeatMemory("gpus: a list of objects is needed")
    elapsed = max(0.0, unix_seconds - _number(document, "saved_at_unix_seconds"))
    befores = [
        (_text(one, "gpu"), int(_number(one, "before_watts")))
        for one in gpus
        if one.get("before_watts") is not None
    ]
    return HeatMemory(kept=tuple(_kept(one, elapsed) for one in gpus), befores=tuple(befores))


def set_aside(folder: Path) -> None:
    """Keep a file that cannot be read for whoever wants to look at it, out of the way."""
    with contextlib.suppress(OSError):
        (folder / FILE).replace(folder / f"{FILE}.unreadable")


def keep_heat(
    folder: Path, kept: Iterable[Kept], befores: Mapping[str, int], unix_seconds: float
) -> None:
    """Put it on disk, mode 0600.

    Raises:
        IdentityUnusable: it cannot be written. Nothing has changed.
        OSError: the folder cannot be made.
    """
    document = {
        "schema": SCHEMA,
        "saved_at_unix_seconds": unix_seconds,
        "gpus": [
            {
                "gpu": one.gpu,
                "level": one.level,
                "ceiling_watts": one.ceiling_watts,
                "before_watts": befores.get(one.gpu),
                "flap_count": one.flap_count,
                "left_age_seconds": round(min(one.left_age_seconds, 1e9), 3),
                "penalty_seconds": round(one.penalty_seconds, 3),
            }
            for one in kept
        ],
    }
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(folder / FILE, json.dumps(document).encode() + b"\n")


def _kept(one: Mapping[str, object], elapsed_seconds: float) -> Kept:
    ceiling = None if one.get("ceiling_watts") is None else int(_number(one, "ceiling_watts"))
    return Kept(
        gpu=_text(one, "gpu"),
        level=_text(one, "level"),
        ceiling_watts=ceiling,
        flap_count=int(_number(one, "flap_count")),
        left_age_seconds=_number(one, "left_age_seconds") + elapsed_seconds,
        penalty_seconds=max(0.0, _number(one, "penalty_seconds") - elapsed_seconds),
    )


def _text(of: Mapping[str, object], name: str) -> str:
    value = of.get(name)
    if not isinstance(value, str) or not value:
        raise BadHeatMemory(f"{name}: a text is needed")
    return value


def _number(of: Mapping[str, object], name: str) -> float:
    value = of.get(name)
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise BadHeatMemory(f"{name}: a number is needed")
    if value < 0:
        raise BadHeatMemory(f"{name}: {value:g} is below 0")
    return float(value)
