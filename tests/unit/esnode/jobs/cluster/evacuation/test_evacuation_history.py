"""A node limits how many jobs it migrates automatically per hour. That count survives a restart."""

from types import SimpleNamespace

import trio

from cluster.migration.effects import MigrationStep
from cluster.migration.policy import HOUR_SECONDS, NodeConditions
from esnode.base.state_file import StateFile
from esnode.jobs.cluster.evacuation.evacuation import Evacuator

NOW = 1_000_000.0


def migration(cause, began_unix_seconds, outcome=MigrationStep.RELEASED):
    departure = SimpleNamespace(is_abortable=False, outcome=outcome)
    return SimpleNamespace(cause=cause, began_unix_seconds=began_unix_seconds, departure=departure)


async def run_evacuator(path, *migrations, now=NOW):
    """Start the controller that moves jobs off bad GPUs, and run it until it has saved its state.

    Return the times of the migrations that it counts towards its hourly limit.
    """
    started = trio.Event()
    started.set()
    file = StateFile(path, list[float])
    saved = trio.Event()
    save = file.save

    async def save_and_notify(value):
        await save(value)
        saved.set()

    file.save = save_and_notify
    evacuator = Evacuator(
        work=SimpleNamespace(started=started, job_table=SimpleNamespace(held=lambda *_: ())),
        outbound=SimpleNamespace(
            past=migrations,
            migrations={},
            leaving_count=0,
            peers=SimpleNamespace(has_others=lambda: True),
        ),
        scheduler=None,
        condition=NodeConditions,
        rules=None,
        clock=trio.current_time,
        unix_clock=lambda: now,
        history_file=file,
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(evacuator.run)
        await saved.wait()
        nursery.cancel_scope.cancel()
    return list(evacuator.load().moved_unix_seconds)


async def test_restart_keeps_automatic_migrations_of_the_last_hour(tmp_path):
    path = tmp_path / "evacuations.json"
    await run_evacuator(
        path,
        migration("policy", NOW - 60),
        migration("policy", NOW - HOUR_SECONDS),
        migration("policy", NOW - 50, MigrationStep.ABORTED),
        migration("drain", NOW - 40),
    )

    assert await run_evacuator(path, migration("power", NOW - 5)) == [NOW - 60, NOW - 5]
    assert await run_evacuator(path) == [NOW - 60, NOW - 5]


async def test_time_in_the_future_counts_for_one_hour_only(tmp_path):
    path = tmp_path / "evacuations.json"
    await run_evacuator(path, migration("policy", 2 * NOW), now=2 * NOW)

    assert await run_evacuator(path) == [NOW]


async def test_damaged_history_is_set_aside(tmp_path):
    path = tmp_path / "evacuations.json"
    path.write_bytes(bytes(16))

    assert await run_evacuator(path) == []
    assert path.with_suffix(".unreadable").exists()
