"""Stores the last valid configuration of a node that enforces a power budget.

GPUs lose their limits at a reboot, so such an agent must start even if its configuration has
acquired a mistake since it last started. `invalid_config` then runs it with these settings. They
can hold secrets, so an agent without a budget stores nothing.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from cluster.base.structs import dataclass
from esnode.base.beat import next_snapshot
from esnode.base.state_file import StateFile
from esnode.config import LoadedConfig
from esnode.power.node.controller import PowerController

_CHECK_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredConfig:
    """The content of the file."""

    written: dict[str, Any] | None = None
    """`LoadedConfig.written`; None if nothing is stored."""


def config_path(state_folder: Path) -> Path:
    """Return the file of the agent with this state directory."""
    return state_folder / "last-valid-config.json"


def without_token(written: Mapping[str, object]) -> dict[str, object]:
    """Leave out the token for control over TCP, because the invalid file may have revoked it."""
    return {name: value for name, value in written.items() if name != "orchestrator.token"}


class ConfigKeeper:
    """Keeps the file up to date, and reports when the agent runs from it."""

    def __init__(
        self, state_folder: Path, power: PowerController, current: Callable[[], LoadedConfig]
    ) -> None:
        """`current` returns the settings that were loaded last."""
        self._file = StateFile(config_path(state_folder), StoredConfig)
        self._marker = power.deps.budget_marker
        self._current = current

    async def run(self) -> None:
        """Store each valid configuration while a budget marker exists, until cancelled."""
        stored = None
        while True:
            loaded = self._current()
            is_due = loaded is not stored and self._marker.exists and not loaded.problems
            written = without_token(loaded.written)
            if is_due and await self._file.save(StoredConfig(written=written)):
                stored = loaded
            await next_snapshot(_CHECK_SECONDS)

    def problem(self) -> str:
        """Name the mistakes in the configuration, if the agent has started despite them."""
        loaded = self._current()
        if not loaded.problems:
            return ""
        mistakes = "; ".join(loaded.problems)
        end = "" if mistakes.endswith("?") else "."
        if loaded.config.orchestrator_enabled:
            end += " No token is accepted for control over TCP."
        return (
            f"The configuration is invalid, so the last valid one applies: {mistakes}{end} "
            "Correct it, and restart the agent"
        )
