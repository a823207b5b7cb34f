"""Tests the component that carries out the agent's automatic actions and writes them to the audit
log.

It uses real files and a real signal, and the tests set its clocks.
"""

import os
import resource
import signal
import threading
import time
from pathlib import Path

import pytest
import trio

from esnode.control import executor
from esnode.control.audit import verify
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.leases import Lease, LeaseKind
from esnode.control.guardrails.rules import EVERYTHING, Pause
from esnode.control.guardrails.types import ActionResult, DryRun, Execute, Mode, Skip, Verdict
from tests.support.builders.action_cases import proposal, ticket_of
from tests.support.harness.cluster.hosts import until
from tests.support.harness.control.executor_bench import Bench

WITHIN_SECONDS = 1.0
"""The time within which a kill switch must take effect."""


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


def why(verdict: Verdict) -> str:
    assert isinstance(verdict, Skip), verdict
    return verdict.reason


LEASE = Lease(
    id="act-1",
    feature="cooling",
    kind=LeaseKind.CPU_WEIGHT,
    target="gpu GPU-a",
    original="open",
    changed="closed",
    until_seconds=1000.0,
)


async def until_paused(executor: ActionExecutor, feature: str) -> None:
    with trio.fail_after(WITHIN_SECONDS):
        while executor.guardrails.pause_of(feature) is None:  # noqa: ASYNC110  # nobody is told of it
            await trio.sleep(0.02)


async def test_no_action_runs_during_startup_settling(bench: Bench) -> None:
    assert why(await bench.make().authorize(proposal())) == "settling"


async def test_action_is_audited_before_and_after(bench: Bench) -> None:
    async with bench.life() as executor:
        ticket = ticket_of(await executor.authorize(proposal()))
        before = bench.entries("before")
        bench.pass_by(2.5)
        await executor.record_result(
            ticket, ActionResult.DONE, read_back="500 W", effect="4 C", has_effect=True
        )

    assert [one.text("id") for one in before] == [ticket.id]
    (after,) = bench.entries("after")
    assert after.fields["latency_seconds"] == 2.5
    assert after.text("read_back") == "500 W"
    assert verify(bench.control).broken == ""


async def test_dry_run_action_is_audited(bench: Bench) -> None:
    async with bench.life(Mode.OBSERVE) as executor:
        verdict = await executor.authorize(proposal())

    assert isinstance(verdict, DryRun)
    assert [one.text("line") for one in bench.entries("would")] == ["would drain: gpu GPU-a"]


async def test_hung_disk_pauses_actions_without_blocking_shutdown(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "DISK_SECONDS", 0.1)
    answers = threading.Event()

    def hang(folder: Path) -> dict[str, Pause]:
        answers.wait()
        return {}

    with trio.fail_after(5.0):
        async with bench.life() as action_executor:
            monkeypatch.setattr(executor, "read_pauses", hang)
            await until_paused(action_executor, "cooling")
            verdict = await action_executor.authorize(proposal())

    answers.set()
    assert why(verdict) == "paused"
    assert "disk I/O timed out" in verdict.line


async def test_hung_disk_at_startup_is_awaited_and_leases_are_kept(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with bench.life() as action_executor:
        await action_executor.start_lease(LEASE)
    monkeypatch.setattr(executor, "DISK_SECONDS", 0.05)
    read, times = ActionExecutor._read_memory, iter((0.2,))

    def read_slowly(action_executor: ActionExecutor) -> object:
        time.sleep(next(times, 0.0))
        return read(action_executor)

    monkeypatch.setattr(ActionExecutor, "_read_memory", read_slowly)
    async with bench.life() as action_executor:
        assert [one.id for one in action_executor.leases.all] == [LEASE.id]


async def test_action_is_not_run_if_its_audit_line_cannot_be_written(bench: Bench) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    async with bench.life() as executor:
        await executor.authorize(proposal(target="gpu GPU-b"))
        size = next(bench.control.glob("audit-*")).stat().st_size
        resource.setrlimit(resource.RLIMIT_FSIZE, (size + 10, hard))
        try:
            refused = await executor.authorize(proposal())
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        again = await executor.authorize(proposal())

    assert why(refused) == "no-audit"
    assert isinstance(again, Execute)


async def test_pause_file_stops_all_actions_immediately(bench: Bench) -> None:
    async with bench.life() as executor:
        (bench.control / "PAUSED").touch()
        verdict = await executor.authorize(proposal())

    assert why(verdict) == "paused"


async def test_pause_file_is_noticed_within_a_second(bench: Bench) -> None:
    async with bench.life() as executor:
        (bench.control / "PAUSED.cooling").write_text("fans are being changed\n")
        await until_paused(executor, "cooling")
        pause = executor.guardrails.pause_of("cooling")
        other = executor.guardrails.pause_of("reaping")

    assert pause is not None
    assert pause.reason == "fans are being changed"
    assert other is None


async def test_pause_signal_acts_within_a_second_and_survives_restart(bench: Bench) -> None:
    async with bench.life() as executor:
        os.kill(os.getpid(), signal.SIGUSR2)
        await until_paused(executor, "reaping")
    async with bench.life() as executor:
        after = await executor.authorize(proposal())
        await executor.resume(EVERYTHING, by="alice")
        resumed = await executor.authorize(proposal())

    assert why(after) == "paused"
    assert isinstance(resumed, Execute)


async def test_pause_command_records_user_and_reason_in_the_audit(bench: Bench) -> None:
    async with bench.life() as executor:
        error = await executor.pause("cooling", reason="maintenance", by="alice")
        verdict = await executor.authorize(proposal())

    assert error == ""
    assert isinstance(verdict, Skip)
    assert verdict.line == "paused by 'alice': maintenance"
    assert "paused: cooling" in [one.text("line") for one in bench.entries("note")]


async def test_pause_applies_even_if_its_file_cannot_be_written(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    async with bench.life() as executor:
        (bench.control / "PAUSED").mkdir()  # no file can be opened there
        await executor.reload_pauses()
        paused = executor.guardrails.pause_of("cooling")

    assert paused is not None


async def test_exhausted_action_budget_alarms_and_survives_restart(bench: Bench) -> None:
    async with bench.life() as executor:
        for number in range(4):
            await executor.authorize(proposal("reaping", target=f"pid {number}"))
        bench.pass_by(11.0)
        words = [
            await executor.authorize(proposal("reaping", target=f"pid {number}"))
            for number in range(4)
        ]
    async with bench.life() as executor:
        mode = executor.guardrails.mode("reaping")

    assert why(words[3]) == "budget"
    assert len(bench.alarms) == 1
    assert mode is Mode.OBSERVE


async def test_action_interrupted_by_a_crash_is_audited_as_unknown(bench: Bench) -> None:
    async with bench.life() as executor:
        ticket = ticket_of(await executor.authorize(proposal()))
    async with bench.life():
        pass

    (note,) = [one for one in bench.entries("note") if one.text("id") == ticket.id]
    assert note.text("result") == "unknown"


@pytest.mark.parametrize(
    "content", ['{"schema": ', f'{{"saved_at_unix_seconds": {"9" * 400}}}', "[" * 100_000]
)
async def test_unreadable_state_file_pauses_actions_until_resumed(
    bench: Bench, content: str
) -> None:
    bench.control.mkdir()
    (bench.control / "memory.json").write_text(content)

    async with bench.life() as executor:
        paused = await executor.authorize(proposal())
        await executor.resume(EVERYTHING, by="alice")
        after = await executor.authorize(proposal())

    assert why(paused) == "paused"
    assert len(bench.alarms) == 1
    assert isinstance(after, Execute)
    assert (bench.control / "memory.json.unreadable").exists()


@pytest.mark.parametrize("clock", ["wall", "sleep"])
async def test_clock_step_or_suspend_blocks_actions_for_a_minute(bench: Bench, clock: str) -> None:
    async with bench.life() as executor:
        bench.unix += 30.0 if clock == "wall" else 0.0
        bench.now += 0.0 if clock == "wall" else 30.0
        await until(lambda: any("clock step" in one.text("line") for one in bench.entries("note")))
        verdict = await executor.authorize(proposal())

    assert why(verdict) == "settling"


async def test_expired_lease_is_reverted_with_retries(
    bench: Bench,
) -> None:
    lease = Lease(
        id="act-1",
        feature="cooling",
        kind=LeaseKind.CPU_WEIGHT,
        target="gpu GPU-a",
        original="open",
        changed="closed",
        until_seconds=bench.now + 150.0,
    )
    async with bench.life() as executor:
        assert await executor.start_lease(lease)
    bench.can_restore = False
    async with bench.life() as executor:
        held = executor.leases.all
        await until(lambda: bench.restored)
        tried = list(bench.restored)
        bench.can_restore = True
        bench.pass_by(1.0)
        left = await executor.undo("act-1", by="alice")

    assert [one.id for one in held] == ["act-1"]
    assert tried == ["gpu GPU-a open"]
    assert left == ()
    assert "reverted" in bench.entries("note")[-1].text("line")


async def test_newer_state_file_is_preserved_and_blocks_actions(bench: Bench) -> None:
    bench.control.mkdir()
    (bench.control / "memory.json").write_text(newer := '{"schema": "esnode.control_memory/2"}')
    async with bench.life() as executor:
        await executor.resume(EVERYTHING, by="root")
        verdict = await executor.authorize(proposal())

    assert "needs a newer esnode" in verdict.line
    assert (bench.control / "memory.json").read_text() == newer


async def test_exception_closes_only_the_tickets_of_its_block(bench: Bench) -> None:
    async def fail_after_authorization() -> None:
        async with executor.closing_tickets(), trio.open_nursery() as nursery:
            nursery.start_soon(authorize_and_fail)

    async def authorize_and_fail() -> None:
        ticket_of(await executor.authorize(proposal(target="gpu b")))
        raise KeyError("gpu")

    async with bench.life() as executor:
        ticket_of(await executor.authorize(proposal(target="gpu a")))
        with pytest.raises(ExceptionGroup):
            await fail_after_authorization()

        assert why(await executor.authorize(proposal(target="gpu a"))) == "in-progress"
    assert [entry.text("result") for entry in bench.entries("after")] == ["unknown"]
