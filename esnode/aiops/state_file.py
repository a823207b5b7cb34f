"""Persists risk records and incidents across restarts. Methods block, and never raise."""

from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from cluster.base.files import atomic_write
from esnode.aiops.analyzer import OpenDip
from esnode.aiops.model import Incident
from esnode.aiops.risk import GpuRecord

log = structlog.get_logger("esnode.aiops")

FORMAT_VERSION = 1


class _Versioned(msgspec.Struct):
    version: int = FORMAT_VERSION


class State(_Versioned):
    """The content of the file."""

    gpus: dict[str, GpuRecord] = msgspec.field(default_factory=dict)
    incidents: list[Incident] = msgspec.field(default_factory=list)
    open_dips: list[OpenDip] = msgspec.field(default_factory=list)


class StateFile:
    """`aiops.json` in the state directory."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "aiops.json"
        self._is_writable = True
        self.error = ""
        """Why the state is not persisted; otherwise empty."""

    def load(self) -> State:
        """Return the stored state, or an empty one. An unusable file is never overwritten."""
        try:
            data = self._path.read_bytes()
            if msgspec.json.decode(data, type=_Versioned).version <= FORMAT_VERSION:
                return msgspec.json.decode(data, type=State)
            self._is_writable = False
            self._fail("written by a newer esnode")
        except FileNotFoundError:
            pass
        except OSError as error:
            self._is_writable = False
            self._fail(error.strerror)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            log.warning("aiops_state_damaged", file=str(self._path), detail=str(error))
            with suppress(OSError):
                self._path.replace(self._path.with_suffix(".damaged"))
        return State()

    def save(self, encoded_state: bytes) -> None:
        """Replace the file atomically."""
        if self._is_writable:
            try:
                atomic_write(self._path, encoded_state)
                self.error = ""
            except OSError as error:
                self._fail(error.strerror)

    def _fail(self, reason: str | None) -> None:
        if not self.error:
            log.warning("aiops_state_not_persisted", file=str(self._path), detail=reason)
        self.error = f"{self._path}: {reason}"
