"""Persists risk records and incidents across restarts."""

from pathlib import Path

import msgspec

from esnode.base.state_file import StateFile
from esnode.insights.aiops.analyzer import OpenDip
from esnode.insights.aiops.model import Incident
from esnode.insights.aiops.risk import GpuRecord


class State(msgspec.Struct):
    """The content of the file."""

    gpus: dict[str, GpuRecord] = msgspec.field(default_factory=dict)
    incidents: list[Incident] = msgspec.field(default_factory=list)
    open_dips: list[OpenDip] = msgspec.field(default_factory=list)


class AiopsFile(StateFile[State]):
    """`aiops.json` in the state directory."""

    version_key = "version"
    data_key = None
    damaged_suffix = ".damaged"

    def __init__(self, folder: Path) -> None:
        super().__init__(folder / "aiops.json", State)
