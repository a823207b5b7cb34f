"""Persists thermal state, so that a restart keeps hot GPUs limited and excluded.

Original power limits are stored too, so that a restarted agent can restore them.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Annotated

import msgspec

from cluster.base.structs import dataclass
from esnode.base.decoding import convert
from esnode.base.state_file import (
    NewerStateFile,
    read_document,
    set_aside_damaged,
    write_document,
)
from esnode.control.cooling.policy import SavedGpuThermalState

FILE = "heat.json"
"""In the state directory's `control` folder."""
SCHEMA = "esnode.heat/1"


class InvalidThermalState(ValueError):
    """The thermal state file is invalid."""


class _NewerThermalState(InvalidThermalState, NewerStateFile):
    """The thermal state file was written by a newer esnode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedThermalState:
    """Contents of the thermal state file."""

    gpus: tuple[SavedGpuThermalState, ...] = ()
    original_limits: tuple[tuple[str, int], ...] = ()
    """(GPU, its limit before this agent lowered it, in watts)."""


def load_thermal_state(folder: Path, unix_seconds: float) -> SavedThermalState:
    """Load the thermal state; empty if there is no file.

    Raises:
        InvalidThermalState: the file is corrupt, or newer (then also a `NewerStateFile`).
        OSError: the read failed.
    """
    document = read_document(folder / FILE, SCHEMA, InvalidThermalState, _NewerThermalState)
    if document is None:
        return SavedThermalState()
    stored = convert(document, _StoredState, InvalidThermalState)
    elapsed = max(0.0, unix_seconds - stored.saved_at_unix_seconds)
    return SavedThermalState(
        gpus=tuple(_restore_gpu(gpu, elapsed) for gpu in stored.gpus),
        original_limits=tuple(
            (gpu.gpu, int(gpu.before_watts)) for gpu in stored.gpus if gpu.before_watts is not None
        ),
    )


def set_aside(folder: Path) -> None:
    """Rename an unreadable state file for later inspection."""
    set_aside_damaged(folder / FILE)


def save_thermal_state(
    folder: Path,
    states: Iterable[SavedGpuThermalState],
    original_limits: Mapping[str, int],
    unix_seconds: float,
) -> None:
    """Write the thermal state atomically, with mode 0600.

    Raises:
        CredentialsError: the write failed; the old file is unchanged.
        OSError: the directory cannot be created.
    """
    document = {
        "schema": SCHEMA,
        "saved_at_unix_seconds": unix_seconds,
        "gpus": [
            {
                "gpu": state.gpu,
                "level": state.level,
                "ceiling_watts": state.ceiling_watts,
                "before_watts": original_limits.get(state.gpu),
                "flap_count": state.flap_count,
                "left_age_seconds": round(min(state.left_age_seconds, 1e9), 3),
                "penalty_seconds": round(state.penalty_seconds, 3),
            }
            for state in states
        ],
    }
    write_document(folder / FILE, document)


_Name = Annotated[str, msgspec.Meta(min_length=1)]
_NonNegative = Annotated[float, msgspec.Meta(ge=0)]


class _StoredGpu(msgspec.Struct):
    gpu: _Name
    level: _Name
    flap_count: _NonNegative
    left_age_seconds: _NonNegative
    penalty_seconds: _NonNegative
    ceiling_watts: _NonNegative | None = None
    before_watts: _NonNegative | None = None


class _StoredState(msgspec.Struct):
    saved_at_unix_seconds: _NonNegative
    gpus: list[_StoredGpu]


def _restore_gpu(stored: _StoredGpu, elapsed_seconds: float) -> SavedGpuThermalState:
    return SavedGpuThermalState(
        gpu=stored.gpu,
        level=stored.level,
        ceiling_watts=None if stored.ceiling_watts is None else int(stored.ceiling_watts),
        flap_count=int(stored.flap_count),
        left_age_seconds=stored.left_age_seconds + elapsed_seconds,
        penalty_seconds=max(0.0, stored.penalty_seconds - elapsed_seconds),
    )
