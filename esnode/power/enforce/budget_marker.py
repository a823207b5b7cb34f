"""Remembers outside the state directory that this node enforces a budget.

A node with a blank state directory looks like a new node, which may run uncapped. The marker tells
them apart. It holds no shares, so a stale or copied marker can only keep a node at its lowest
limits.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.base import system
from cluster.base.files import atomic_write, sync_folder
from cluster.identity.chains import NodeIdentity
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.base.beat import next_snapshot

FOLDER_NAME = "esnode-budget"
_SYSTEM_FOLDER = Path("/var/lib") / FOLDER_NAME
_TEMPORARY_FOLDERS = ("/tmp", "/var/tmp")  # only compared with
_MACHINE_ID = Path("/etc/machine-id")
_POLL_SECONDS = 1.0
_VERIFY_POLLS = 30
"""A marker that was deleted under a budget, or could not be written, is written this often."""


class MarkedBudget(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a marker."""

    format: int = 1
    cluster_id: str
    node_id: str
    rack: str
    sequences: dict[str, int]
    """The latest budget version of each of the node's domains."""

    @classmethod
    def of(cls, identity: NodeIdentity, configs: Iterable[DomainConfig]) -> MarkedBudget:
        """Describe a node under these budgets."""
        return cls(
            cluster_id=identity.cluster_id.hex(),
            node_id=identity.node_id.hex(),
            rack=identity.rack,
            sequences={str(config.domain_id): config.version.sequence for config in configs},
        )

    def is_of(self, identity: NodeIdentity) -> bool:
        """Whether the node still has the identity with which it wrote the marker."""
        return (self.node_id, self.rack) == (identity.node_id.hex(), identity.rack)

    def has_ended(
        self, identity: NodeIdentity, configs: Mapping[PowerDomainId, DomainConfig]
    ) -> bool:
        """Whether signed records have removed each budget, or taken the marked node out of it.

        A node that joins again receives the log from its start, so an old removal does not count.
        """

        def is_over(config: DomainConfig | None, sequence: int) -> bool:
            if config is None:
                return False
            is_out = self.node_id in {node.hex() for node in config.retired_nodes | config.released}
            return is_out or (config.is_removed and config.version.sequence > sequence)

        return self.cluster_id == identity.cluster_id.hex() and all(
            is_over(configs.get(PowerDomainId(domain_id)), sequence)
            for domain_id, sequence in self.sequences.items()
        )


def marker_path(
    state_folder: Path, environment: Mapping[str, str], *, is_root: bool, is_simulated: bool
) -> Path:
    """Return the marker of the agent with this state directory.

    The result must not depend on what is mounted, so no link is resolved. A trial leaves nothing in
    a system or home folder: its marker lies beside its state directory.
    """
    state_folder = Path(os.path.abspath(state_folder))
    key = os.fsencode(state_folder)
    temporary_folders = (*_TEMPORARY_FOLDERS, *filter(None, [environment.get("TMPDIR")]))
    from_systemd = map(Path, environment.get("STATE_DIRECTORY", "").split(":"))
    if is_simulated or any(map(state_folder.is_relative_to, temporary_folders)):
        folder = Path(f"{state_folder}-budget")
    elif systemd_folder := next((path for path in from_systemd if path.name == FOLDER_NAME), None):
        folder = systemd_folder
    elif is_root:
        folder = _SYSTEM_FOLDER
    else:
        home = environment.get("HOME") or os.path.expanduser("~")
        folder = Path(environment.get("XDG_STATE_HOME") or f"{home}/.local/state") / FOLDER_NAME
        with contextlib.suppress(OSError):  # many machines can share a home folder
            key += _MACHINE_ID.read_bytes()
    return folder / f"{hashlib.sha256(key).hexdigest()[:12]}.json"


def has_marker(state_folder: Path, environment: Mapping[str, str]) -> bool:
    """Tell a command whether the agent with this state directory enforces a budget.

    The command cannot know whether a flag has made the agent's hardware simulated.
    """
    path_of = partial(marker_path, state_folder, environment, is_root=system.user_id() == 0)
    return any(os.path.lexists(path_of(is_simulated=choice)) for choice in (False, True))


class BudgetMarker:
    """The marker's file. Without a path, the node remembers nothing."""

    def __init__(self, path: Path | None = None, unfit_reason: str = "") -> None:
        """`unfit_reason` says why a marker at this path would not outlast a reboot or the state."""
        self.path = path
        self.exists = False
        self.budget: MarkedBudget | None = None
        """None if there is no marker, or if it is unreadable. An unreadable one still holds."""
        self._unfit_reason = unfit_reason
        self._error = ""
        # One call at a time keeps an abandoned write ahead of a later deletion.
        self._limiter = trio.CapacityLimiter(1)

    @property
    def problem(self) -> str:
        """Why the node could forget its budget; otherwise empty."""
        return self._error or self._unfit_reason

    async def load(self) -> None:
        """Read the marker, and check that one could be written. Creates nothing."""
        await self._in_thread(self._read)

    async def keep(self, current: Callable[[], MarkedBudget | None]) -> None:
        """Keep the marker up to date until cancelled. `current` returns what it should hold."""
        attempted = None
        polls = 0
        while True:
            budget = current()
            if budget is not None and (budget != attempted or polls >= _VERIFY_POLLS):
                attempted = budget
                polls = 0
                await self._in_thread(partial(self._write, budget=budget))
            polls += 1
            await next_snapshot(_POLL_SECONDS)

    async def delete(self) -> None:
        """Delete the marker. If that fails, `exists` stays true."""
        await self._in_thread(self._delete)

    async def wait_deleted(self) -> None:
        """Return once an operator has deleted the marker."""
        while self.exists:
            await trio.sleep(_POLL_SECONDS)
            await self.load()

    async def _in_thread(self, call: Callable[[Path], None]) -> None:
        if self.path is not None:
            await trio.to_thread.run_sync(
                call, self.path, abandon_on_cancel=True, limiter=self._limiter
            )

    def _read(self, path: Path) -> None:
        try:
            self.budget = msgspec.json.decode(path.read_bytes(), type=MarkedBudget)
        except OSError, ValueError:
            self.budget = None
        self.exists = os.path.lexists(path)
        existing_folder = next(parent for parent in path.parents if os.path.lexists(parent))
        is_writable = os.path.isdir(existing_folder) and os.access(
            existing_folder, os.W_OK | os.X_OK
        )
        self._error = "" if is_writable else f"cannot write to {path.parent}"

    def _write(self, path: Path, budget: MarkedBudget) -> None:
        self._read(path)
        if self.budget == budget:
            self._error = ""
            return
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            atomic_write(path, msgspec.json.encode(budget) + b"\n", fsync=True)
            sync_folder(path.parent)
            sync_folder(path.parent.parent)
        except OSError as error:
            self._error = f"cannot write to {path.parent}: {error.strerror or error}"
        else:
            self.exists = True
            self.budget = budget
            self._error = ""

    def _delete(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            path.unlink()
        self._read(path)
