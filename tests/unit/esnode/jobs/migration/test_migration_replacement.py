"""A model server migrates by starting a second copy on another node.

The original stops only once that copy is ready, and keeps serving if the copy fails.
"""

import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from cluster.base.codec import decode_document, encode_document
from cluster.base.ids import NodeId
from esnode.federation.peers import PeerRequestFailed
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.outbound import CheckpointProvider
from esnode.jobs.migration.outbound_manager import OutboundManager
from esnode.jobs.migration.replacement import READINESS, Replacer
from esnode.jobs.migration.replicas import ReplacementJobs
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Ended, HandedOver, Released, Result, Starting
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.placement.cluster_side import Standalone
from esnode.model.job_states import Phase, ReplacementStage
from tests.support.builders.calls import answered

OTHER = NodeId(b"o" * 16)
NOW = 1_800_000_000.0
SPEC = spec_of(
    {
        "name": "serve",
        "command": ["serve"],
        "adapter": "engine",
        "engine": {"kind": "vllm", "url": "http://127.0.0.1:8000", "replicated": True},
    }
)


@pytest.fixture(autouse=True)
def _write_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the journal without a thread, because the virtual clock does not wait for threads."""

    async def run_here(function: Callable[..., object], *args: object, **_: object) -> object:
        await trio.lowlevel.checkpoint()
        return function(*args)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)


class Pair:
    """The original server's node, and a peer's scripted reports about the replacement."""

    def __init__(self, folder: Path) -> None:
        journal = JobJournal(folder, lambda: NOW)
        journal.load()
        self.drained = trio.Event()
        dependencies: Any = SimpleNamespace(
            journal=journal,
            unix_clock=lambda: NOW,
            rng=random.Random(1),
            notify=lambda *_: None,
            drain=self._drain,
            cluster=Standalone(),
            queue_standing=lambda job: None,
        )
        self.work = WorkloadManager(dependencies)
        self.work.error = ""
        self.work.started.set()
        self.says: tuple[str, str] | None = ("running", "status 503")
        """The peer's scripted report on the new copy of the server: its phase, and why it is not
        ready.

        With None, the peer does not answer.
        """
        self.heirs: dict[str, str] = {}
        """Maps the job ID of a new copy of the server to the ID of the copy that has replaced it in
        turn.
        """
        self.copies = ReplacementJobs(work=self.work, unix_clock=lambda: NOW)
        self.replacer = Replacer(
            work=self.work,
            peers=self,  # type: ignore[arg-type]
            copies=self.copies,
            is_leaving=lambda job: False,
            unix_clock=lambda: NOW,
            notify=lambda *_: None,
        )

    async def _drain(self, job: Job) -> None:
        await self.drained.wait()

    def others(self) -> tuple[()]:
        return ()

    def own(self) -> object:
        return self

    def name_of(self, node_id: NodeId) -> str:
        return "n2"

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        if self.says is None:
            raise PeerRequestFailed("no answer")
        match decode_document(body):
            case (1, str() as name, *_) if name in self.heirs:
                return encode_document((1, "ended", "", OTHER, self.heirs[name]))
        return encode_document((1, *self.says, b""))

    async def run_first(self) -> Job:
        """Submit and start the original server on this node."""
        first = await self.work.submit(SPEC, Owner(uid=0, gid=0))
        starting = Starting(job=first.id, epoch=1, attempt=1, boot_id="b", at_unix_seconds=NOW)
        await self.work.deps.journal.add(starting)
        first = self.work.find(first.id)
        runner: Any = SimpleNamespace(stage="", job=first, wake=lambda: None, seen=None, port=None)
        self.work.runners[first.id] = runner
        return first

    async def begin(self, *, is_away: bool = True, is_confirmed: bool = True) -> tuple[Job, Job]:
        """Start a model server and the new copy that is to replace it, and return both jobs.

        With `is_away`, the new copy is on the peer.
        """
        first = await self.run_first()
        add, about = self.work.deps.journal.add, {"at_unix_seconds": NOW}
        copy = await self.copies.make(first)
        if not is_away:
            return first, copy
        await add(HandedOver(job=copy.id, epoch=2, to_node=OTHER.hex(), to_name="n2", **about))
        if is_confirmed:
            await add(Released(job=copy.id, epoch=2, **about))
        return first, self.work.find(copy.id)

    async def end(self, job: Job, result: Result) -> None:
        ended = Ended(job=job.id, epoch=1, at_unix_seconds=NOW, result=result, reason="")
        await self.work.deps.journal.add(ended)

    def mover(self) -> OutboundManager:
        return OutboundManager(
            work=self.work,
            peers=self,  # type: ignore[arg-type]
            clock=trio.current_time,
            unix_clock=lambda: NOW,
            checkpoint_of=CheckpointProvider(),
            notify=lambda *_: None,
        )

    def stage(self) -> ReplacementStage | None:
        known = list(self.replacer.known.values())
        return known[0].stage if known else None

    def phase(self, job: Job) -> Phase:
        return self.work.find(job.id).phase


async def test_original_stops_only_after_replacement_is_ready_and_drain_ends(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    pair, cleared = Pair(tmp_path), trio.Event()
    first, _ = await pair.begin()
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.replacer.run, cleared)
        await trio.sleep(30)
        assert (pair.stage(), pair.phase(first)) == (ReplacementStage.STARTING, Phase.RUNNING)

        pair.says = ("running", "")
        await trio.sleep(30)
        assert (pair.stage(), pair.phase(first)) == (ReplacementStage.DRAINING, Phase.RUNNING)
        assert pair.work.runners[first.id].stage == "draining"

        pair.drained.set()
        await trio.sleep(5)
        assert (pair.stage(), pair.phase(first)) == (ReplacementStage.STOPPING, Phase.STOPPING)
        nursery.cancel_scope.cancel()


async def test_original_resumes_serving_if_the_replacement_goes_silent(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    pair, cleared = Pair(tmp_path), trio.Event()
    first, _ = await pair.begin()
    pair.says = ("running", "")
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.replacer.run, cleared)
        await trio.sleep(10)
        assert pair.stage() is ReplacementStage.DRAINING

        pair.says = None
        await trio.sleep(10)

        assert (pair.stage(), pair.phase(first)) == (ReplacementStage.STARTING, Phase.RUNNING)
        assert pair.work.runners[first.id].stage == ""
        nursery.cancel_scope.cancel()


async def test_exited_replacement_is_abandoned_and_retry_is_delayed(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    pair, cleared = Pair(tmp_path), trio.Event()
    first, copy = await pair.begin()
    assert f"job {copy.id} is already on n2" in pair.copies.refusal_reason(first)
    pair.says = ("ended", "ended with code 1")
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.replacer.run, cleared)
        await trio.sleep(10)
        nursery.cancel_scope.cancel()

    assert (pair.stage(), pair.phase(first)) == (ReplacementStage.GIVEN_UP, Phase.RUNNING)
    assert pair.copies.refusal_reason(first) == ""
    assert "ended with code 1" in pair.copies.why_paused(first.id)


async def test_queued_replacement_is_cancelled_when_the_original_is_stopped(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    pair, cleared = Pair(tmp_path), trio.Event()
    first, copy = await pair.begin(is_away=False)
    await pair.end(first, Result.STOPPED)

    assert copy.id in pair.copies.why_waiting()
    cleared.set()
    async with trio.open_nursery() as nursery:  # also for an agent that starts only now
        nursery.start_soon(pair.replacer.run, cleared)
        await trio.sleep(5)
        nursery.cancel_scope.cancel()

    assert pair.phase(copy) is Phase.ENDED


async def test_queued_replacement_starts_here_if_the_original_fails(tmp_path: Path) -> None:
    pair = Pair(tmp_path)
    first, copy = await pair.begin(is_away=False)

    await pair.end(first, Result.FAILED)

    assert copy.id not in pair.copies.why_waiting()


@pytest.mark.parametrize("is_confirmed", [True, False])
async def test_replacement_on_a_long_silent_node_is_abandoned(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, is_confirmed: bool
) -> None:
    pair, cleared = Pair(tmp_path), trio.Event()
    first, _ = await pair.begin(is_confirmed=is_confirmed)
    pair.says = None
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.replacer.run, cleared)
        await trio.sleep(290)
        early = pair.copies.refusal_reason(first)
        await trio.sleep(20)
        nursery.cancel_scope.cancel()

    assert "is already on n2" in early
    assert pair.copies.refusal_reason(first) == ""
    assert (pair.stage(), pair.phase(first)) == (ReplacementStage.GIVEN_UP, Phase.RUNNING)


async def test_replaced_replacement_is_followed_to_its_successor(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    pair, cleared = Pair(tmp_path), trio.Event()
    first, copy = await pair.begin()
    pair.heirs[copy.id] = "heir"
    pair.says = ("running", "")
    pair.drained.set()
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.replacer.run, cleared)
        await trio.sleep(10)
        assert (pair.stage(), pair.phase(first)) == (ReplacementStage.STOPPING, Phase.STOPPING)
        nursery.cancel_scope.cancel()

    # A node that waits for this job as its own replacement is referred to the new copy.
    await pair.end(first, Result.STOPPED)
    answer = await answered(READINESS, pair.replacer.answer, encode_document((1, first.id)))
    assert decode_document(answer) == (1, "ended", "", OTHER, copy.id)


async def test_concurrent_migrations_of_a_server_create_one_replacement(tmp_path: Path) -> None:
    pair = Pair(tmp_path)
    first, mover = await pair.run_first(), pair.mover()
    refusals = []

    async def send() -> None:
        try:
            await mover.begin(first, OTHER, cause="operator", reason="moved")
        except JobRefused as refused:
            refusals.append(str(refused))

    cleared = trio.Event()
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mover.run, cleared)
        await trio.testing.wait_all_tasks_blocked()
        async with trio.open_nursery() as orders:
            orders.start_soon(send)
            orders.start_soon(send)
        nursery.cancel_scope.cancel()

    assert [one.replaces for one in pair.work.job_table].count(first.id) == 1
    assert len(refusals) == 1


async def test_server_started_during_search_is_replaced_not_stopped(
    tmp_path: Path,
) -> None:
    pair = Pair(tmp_path)
    first, mover = await pair.run_first(), pair.mover()
    as_it_waited = replace(first, phase=Phase.QUEUED)

    cleared = trio.Event()
    cleared.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mover.run, cleared)
        await trio.testing.wait_all_tasks_blocked()
        trip = await mover.begin(as_it_waited, OTHER, cause="operator", reason="moved")
        nursery.cancel_scope.cancel()

    assert pair.work.find(trip.job).replaces == first.id
