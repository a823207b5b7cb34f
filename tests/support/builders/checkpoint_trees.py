"""Builds checkpoint directories, and both ends of a transfer without a network."""

import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.client import CheckpointDownload, DownloadTicket
from esnode.jobs.migration.checkpoints.fetch_state import FetchSettings
from esnode.jobs.migration.checkpoints.requests import CheckpointRequest, TransferId
from esnode.jobs.migration.checkpoints.safe_open import TreeLocation
from esnode.jobs.migration.checkpoints.server import CheckpointOffer, CheckpointServer
from esnode.jobs.migration.checkpoints.staging import DeclaredSize, StagingArea, StagingLimits
from esnode.jobs.migration.checkpoints.transport import (
    CheckpointTransport,
    TransferFailed,
    TransferRefused,
)
from esnode.jobs.migration.checkpoints.tree import HashedTree, hash_tree

MIB = 1024 * 1024
JOB = "j-0123456789ab"
SECRET = bytes(range(32))
DESTINATION = NodeId(bytes([7]) * 16)
STRANGER = NodeId(bytes([8]) * 16)
ROOMY = StagingLimits(budget_bytes=2**40, free_bytes_min=0)
QUICK = FetchSettings(retry_seconds_min=0.002, retry_seconds_max=0.02, stall_seconds=5.0)
"""Fetch settings with short retry delays and timeouts."""


def bytes_of(seed: int, size_bytes: int) -> bytes:
    return random.Random(seed).randbytes(size_bytes)


def make_tree(folder: Path, files: Mapping[str, bytes]) -> Path:
    """Write these files and their parent directories, and return the folder."""
    folder.mkdir(parents=True)
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content)
    return folder


def varied_tree(folder: Path) -> Path:
    """Write a tree with every kind of entry, including a 17 MiB file that takes two chunks."""
    make_tree(
        folder,
        {
            "model/weights.bin": bytes_of(1, 17 * MIB),
            "model/empty": b"",
            **{f"optimizer/part-{number:02}": bytes_of(number, 3000) for number in range(40)},
            "état d'âme": b"named in UTF-8",
        },
    )
    (folder / "model/empty").chmod(0o644)
    (folder / "logs").mkdir()
    (folder / "logs").chmod(0o750)
    (folder / "latest").symlink_to("model/weights.bin")
    (folder / "model" / "up").symlink_to("../optimizer")
    (folder / "run.sh").write_bytes(b"#!/bin/sh\n")
    (folder / "run.sh").chmod(0o755)
    return folder


def content_of(folder: Path) -> dict[str, object]:
    """Return each path's bytes or link target, or None for a directory. Modes are ignored."""
    found: dict[str, object] = {}
    for path in sorted(folder.rglob("*")):
        name = str(path.relative_to(folder))
        if path.is_symlink():
            found[name] = f"-> {path.readlink()}"
        else:
            found[name] = path.read_bytes() if path.is_file() else None
    return found


@dataclass(frozen=True)
class RequestingPeer:
    """The requesting peer, reduced to its node ID."""

    node_id: NodeId


@dataclass
class DirectTransport:
    """A transport that calls the checkpoint server directly, and can inject failures."""

    serving: CheckpointServer
    asker: RequestingPeer = field(default_factory=lambda: RequestingPeer(DESTINATION))
    before: Callable[[int], Awaitable[None]] | None = None
    """Called before each request with its number. It may raise `TransferFailed`."""
    change: Callable[[int, tuple[bytes, ...]], tuple[bytes, ...]] = lambda _, parts: parts
    stop: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancelled at the first request after `stop_after_bytes`, to simulate a kill."""
    stop_after_bytes: int | None = None
    count: int = 0
    carried_bytes: int = 0

    async def ask(self, question: CheckpointRequest) -> tuple[bytes, ...]:
        self.count += 1
        number = self.count
        if self.stop_after_bytes is not None and self.carried_bytes > self.stop_after_bytes:
            self.stop.cancel()
            await trio.sleep_forever()
        if self.before is not None:
            await self.before(number)
        try:
            body = CHECKPOINT.request.encode(question)
            parts = tuple(await CHECKPOINT.answer(self.serving.answer, self.asker, body))
        except PeerFault as fault:
            raise TransferRefused(f"there: {fault}") from None
        self.carried_bytes += sum(map(len, parts))
        return self.change(number, parts)


@dataclass
class HookedTransport:
    """Wraps a transport, and calls `before` with the number of each request."""

    carrier: CheckpointTransport
    before: Callable[[int], None]
    count: int = 0

    async def ask(self, question: CheckpointRequest) -> tuple[bytes, ...]:
        self.count += 1
        self.before(self.count)
        return await self.carrier.ask(question)


def failing(*, every: int) -> Callable[[int], Awaitable[None]]:
    async def before(number: int) -> None:
        if number % every == 0:
            raise TransferFailed("there: the connection broke")

    return before


@dataclass
class Bench:
    """A checkpoint that a server offers, and a staging area to download it to."""

    taken: HashedTree
    place: TreeLocation
    serving: CheckpointServer
    ticket: DownloadTicket
    staging: StagingArea
    threads: DiskThreadPool

    def pull(
        self, carrier: CheckpointTransport | None = None, settings: FetchSettings = QUICK
    ) -> CheckpointDownload:
        return CheckpointDownload(
            self.ticket,
            carrier=carrier or DirectTransport(self.serving),
            staging=self.staging,
            threads=self.threads,
            clock=trio.current_time,
            rng=random.Random(1),
            settings=settings,
        )


def claim_of(taken: HashedTree) -> DeclaredSize:
    return DeclaredSize(
        digest=taken.digest,
        manifest_bytes=len(taken.encoded),
        content_bytes=taken.manifest.content_bytes,
        entries_count=len(taken.manifest.entries),
    )


async def offered(
    source: Path,
    state: Path,
    *,
    limits: StagingLimits = ROOMY,
    destination_id: NodeId = DESTINATION,
    secret: bytes = SECRET,
) -> Bench:
    """Hash a directory, and offer it on a new checkpoint server."""
    threads = DiskThreadPool()
    place = TreeLocation(base=source)
    taken = await hash_tree(place, threads)
    serving = CheckpointServer(secret=secret, threads=threads)
    passage = TransferId(job=JOB, epoch=2, digest=taken.digest)
    offer = CheckpointOffer(
        passage=passage,
        destination_id=destination_id,
        place=place,
        manifest=taken.manifest,
        encoded=taken.encoded,
        marks=taken.marks,
    )
    token = serving.offer(offer)
    return Bench(
        taken=taken,
        place=place,
        serving=serving,
        ticket=DownloadTicket(passage=passage, claim=claim_of(taken), token=token),
        staging=StagingArea(state, limits),
        threads=threads,
    )
