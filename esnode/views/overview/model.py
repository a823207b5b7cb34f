"""Inputs and results of the node overview. Field names are the keys of its JSON document."""

from pathlib import Path
from typing import Literal

from msgspec import Struct, field

from esnode.config import Config

SCHEMA = "esnode.node_overview/1"
Level = Literal["ok", "info", "warning", "critical"]


class Target(Struct, frozen=True, kw_only=True):
    """The installation to inspect."""

    config: Config
    state_dir: Path
    unit: str = "esnode.service"
    weights: tuple[Path, ...] = ()
    dials_peers: bool = True


class Finding(Struct, kw_only=True):
    """A result. The levels ``warning`` and ``critical`` need an operator's attention."""

    level: Level = "info"


class Note(Finding):
    """One line of text, such as the reason for missing rows."""

    text: str


class Check(Finding):
    """The state of the service, the agent process or the host."""

    name: str
    state: str


class Peer(Finding):
    """An address that the agent dials."""

    address: str
    name: str | None
    origin: Literal["configured", "learned"]
    state: str = "not dialed"
    handshake_seconds: float | None = None


class Gpu(Finding):
    """A GPU and the models or jobs on it."""

    index: int
    uuid: str
    name: str | None
    utilization_ratio: float | None
    memory_used_bytes: float | None
    memory_total_bytes: float | None
    temperature_celsius: float | None
    draw_watts: float | None
    cap_watts: float | None
    models: dict[int, str] | None = None
    """By pid; None if the GPU's processes are unknown."""


class Engine(Finding):
    """A model server or other job that its supervisor has not recorded as ended."""

    job: str
    name: str
    engine: str | None
    model: str | None
    port: str | None
    gpus: list[str]
    pid: int
    state: str
    uptime_seconds: float | None


class Disk(Finding):
    """Free space at a path."""

    use: str
    path: str
    state: str = "ok"
    free_bytes: int | None = None
    total_bytes: int | None = None


class LogWarning(Finding):
    """A warning or error in the agent's log."""

    message: str
    last_unix_seconds: float
    count: int = 1


class Section[F: Finding](Struct):
    """The result of one probe."""

    rows: list[F] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)
