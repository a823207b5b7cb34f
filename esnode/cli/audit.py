"""`esnode audit`: read the audit log from disk, with or without a running agent."""

import contextlib
import json
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_NOT_ALLOWED, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.interrupts import until_interrupted
from esnode.cli.shared.options import folder_of_agent
from esnode.cli.shared.since import is_since, with_since
from esnode.cli.shared.text import echo
from esnode.views.text.decisions import format_entry

if TYPE_CHECKING:
    from esnode.control.audit import AuditEntry

FOLLOW_SECONDS = 0.5


@click.group(cls=CommandGroup)
def audit() -> None:
    """Read and verify the audit log of this node's automatic actions and users' changes.

    Each action writes two entries with one id: `before` with its evidence, and `after` with its
    result. Observe mode writes a single `would` entry. A `note` names the caller of each change or
    refused request. Entries are hash-chained, so modifications are detectable.

    \b
      esnode audit tail -n 50
      esnode audit tail --about GPU-1a2b --follow
      esnode audit tail --about refused
      esnode audit verify

    Exit codes: 0 success, 1 the log is corrupt or unreadable, 2 usage error, 4 permission denied.
    """


@audit.command()
@click.option(
    "-n", "count", type=click.IntRange(0), default=20, show_default=True, help="Number of entries."
)
@with_since
@click.option(
    "--follow", "-f", "is_following", is_flag=True, help="Print new entries as they arrive."
)
@click.option("--about", "what", metavar="WHAT", help="A job, GPU, pid, unit, feature or id.")
@click.option("--json", "as_json", is_flag=True, help="One JSON entry per line.")
@click.pass_context
def tail(
    ctx: click.Context,
    count: int,
    what: str | None,
    *,
    is_following: bool,
    as_json: bool,
    since: float | None = None,
) -> None:
    """Print the latest audit log entries; with --since and no -n, all entries of that period.

    \b
      esnode audit tail -n 50 --about thermal --follow
      esnode audit tail --since 1h
    """
    folder = audit_folder(ctx)
    is_limited = since is None or ctx.get_parameter_source("count") is not ParameterSource.DEFAULT
    latest_entries: deque[AuditEntry] = deque(maxlen=count if is_limited else None)
    newest_number = 0
    with exit_if_unreadable(folder):
        for entry in _entries(folder, what, since):
            newest_number = _number(entry)
            latest_entries.append(entry)
    for entry in latest_entries:
        echo(format_entry(entry, as_json=as_json))
    if not latest_entries and not is_following:
        scope = (f" about {what}" if what else "") + (" in that period" if since else "")
        echo(f"no audit entries in {folder}{scope}", err=True)

    with until_interrupted():
        while is_following:
            time.sleep(FOLLOW_SECONDS)
            with exit_if_unreadable(folder):
                for entry in _entries(folder, what, since):
                    if _number(entry) > newest_number:
                        newest_number = _number(entry)
                        echo(format_entry(entry, as_json=as_json))


@audit.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.audit_verified/1).")
@click.pass_context
def verify(ctx: click.Context, *, as_json: bool) -> None:
    """Verify the hash chain of the audit log.

    Truncation cannot be detected from the files alone. Store the printed head hash elsewhere and
    compare it later.

    \b
      esnode audit verify --json
    """
    from esnode.control.audit import verify as verify_files

    folder = audit_folder(ctx)
    with exit_if_unreadable(folder):
        verification = verify_files(folder)
    if as_json:
        document = {
            "schema": "esnode.audit_verified/1",
            "folder": str(folder),
            "is_whole": not verification.broken,
            "broken": verification.broken,
            "line_count": verification.line_count,
            "file_count": verification.file_count,
            "first_number": verification.first_number,
            "head": verification.head,
        }
        echo(json.dumps(document))
    elif not verification.broken:
        echo(
            f"intact: {verification.line_count} lines in "
            f"{verification.file_count} files of {folder}"
        )
        if verification.first_number is not None and verification.first_number > 1:
            echo(f"begins at line {verification.first_number}: older files were rotated away")
        echo(f"head: {verification.head}")
    if verification.broken:
        fail(
            f"the audit log is corrupt at {folder}/{verification.broken}; "
            f"the {verification.line_count} lines "
            "before it are intact",
            code=EXIT_DEGRADED,
        )


def audit_folder(ctx: click.Context) -> Path:
    """Return the audit log directory of the local agent."""
    from esnode.control.audit.files import FOLDER

    return folder_of_agent(ctx) / FOLDER


@contextlib.contextmanager
def exit_if_unreadable(folder: Path) -> Iterator[None]:
    """Exit with a one-line error if the directory cannot be read."""
    try:
        yield
    except PermissionError:
        fail(f"{folder}: may be read by the agent's user and root only", code=EXIT_NOT_ALLOWED)
    except OSError as error:
        fail(f"{folder}: cannot be read: {error.strerror}", code=EXIT_DEGRADED)


def _entries(folder: Path, what: str | None, since: float | None) -> Iterator[AuditEntry]:
    from esnode.control.audit import is_about, read_entries

    for entry in read_entries(folder):
        if (what is None or is_about(entry, what)) and is_since(entry.text("at"), since):
            yield entry


def _number(entry: AuditEntry) -> int:
    number = entry.fields["number"]
    return number if isinstance(number, int) else 0
