"""`esnode history --import`: copy esnode-core's blocks into the local history.

esnode-core is the predecessor of esnode. It stored its history in *blocks*: one directory for each
period, with a `samples.jsonl` file.
"""

import os
from contextlib import closing
from pathlib import Path

import click

from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import BadDocument
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, config_or_exit, fail
from esnode.cli.shared.options import as_owner_of, note
from esnode.cli.shared.remote import require_local
from esnode.cli.shared.text import echo
from esnode.insights.history.database import STORAGE_ERRORS, history_directory
from esnode.insights.history.legacy_blocks import LegacyBlock, find_blocks, read_block
from esnode.insights.history.store import MIB, HistoryStore


def import_blocks(ctx: click.Context, source: Path) -> None:
    """Import each block atomically. The agent may be running, and the source is left unchanged."""
    require_local(ctx, "writes the node's files")
    config = config_or_exit(ctx).config
    folder = history_directory(config, os.environ)
    files = find_blocks(source)
    if not files:
        fail(
            f"{source} has no START-END/samples.jsonl; pass esnode-core's local_tsdb_path",
            code=EXIT_USAGE,
        )
    cutoff_ms = (unix_seconds() - config.local_tsdb_retention_hours * 3600) * 1000
    samples = failures = 0
    for number, path in enumerate(files, 1):
        try:
            block = read_block(path)
            if block.series and all(times[-1] < cutoff_ms for times, _ in block.series.values()):
                raise BadDocument(
                    "is older than local_tsdb_retention_hours; raise it, also for the agent"
                )
        except (OSError, BadDocument) as error:
            note(f"[{number}/{len(files)}] {path}: skipped: {error}")
            failures += 1
            continue
        added = _store(block, folder, int(config.local_tsdb_max_disk_mb * MIB))
        samples += added
        note(f"[{number}/{len(files)}] {path}: {added:,} new samples")
        if block.invalid_count:
            note(f"warning: invalid lines skipped: {block.invalid_count} ({block.first_error})")
    echo(f"Imported {samples:,} samples into {folder}.")
    if failures:
        fail(f"{failures} of {len(files)} blocks were skipped", code=EXIT_DEGRADED)


def _store(block: LegacyBlock, folder: Path, bytes_max: int) -> int:
    """Return the number of samples added."""
    try:
        nearest = next(path for path in (folder, *folder.parents) if path.exists())
        with as_owner_of(nearest), closing(HistoryStore(folder, bytes_max)) as store:
            is_new = bool(block.series) and store.import_block(block.digest, block.series)
    except STORAGE_ERRORS as error:
        fail(f"{folder}: {error}. Repeat the import to continue it.", code=EXIT_DEGRADED)
    return sum(len(times) for times, _ in block.series.values()) if is_new else 0
