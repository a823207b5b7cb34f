"""Opens the library for a command, applies plans and prints their progress.

The *library* is `esnode.sdk`. A *plan* is a change that it has checked but not yet made. Applying a
plan signs one or more *records*, and submits them to the cluster's operator log.
"""

import json
import sys
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import control_endpoint, note
from esnode.cli.shared.text import echo, echo_progress
from esnode.model.routes.cluster import SUBMIT_RECORD
from esnode.sdk.base.errors import Incomplete, TimedOut
from esnode.sdk.base.progress import POLL_SECONDS, Progress
from esnode.sdk.base.session import Session

if TYPE_CHECKING:
    from esnode.sdk.base.outcome import Outcome
    from esnode.sdk.base.plan import Plan
    from esnode.sdk.operator import Operator


STILL_APPLIES = "the signed change still applies; follow it with `esnode power status`"


class ProgressPrinter:
    """Prints the summary of the last record to stdout, and everything else to stderr."""

    def __init__(
        self, *, as_json: bool = False, prints_records: bool = True, prints_steps: bool = True
    ) -> None:
        self._prints_steps = prints_steps
        self._as_json = as_json
        self._prints_records = prints_records
        self._is_line_open = False
        """Whether the terminal's last line is a progress line without a newline."""
        self.kinds: set[str] = set()
        """The kinds of the reports so far."""

    def __call__(self, progress: Progress) -> None:
        """Print a report. On a terminal, a ``waiting`` line is overwritten by the next.

        ``accepted`` is a result. It is printed only if records are, and ``signed`` only if steps
        are too. Every other report is printed as a note.
        """
        self.kinds.add(progress.kind)
        if progress.kind == "waiting" and sys.stderr.isatty():
            echo_progress(progress.message)
            self._is_line_open = True
            return
        if self._is_line_open:
            echo_progress("")
            self._is_line_open = False

        if progress.kind in ("signed", "accepted") and not self._prints_records:
            return
        if progress.kind == "signed" and not self._prints_steps:
            return
        if progress.kind == "accepted":
            details = progress.document or {}
            print_result(progress.message, as_json=self._as_json, accepted=True, **details)
        else:
            note(f"note: {progress}" if progress.kind == "note" else progress.message)

    def end_line(self) -> None:
        """Keep a ``waiting`` line on the screen."""
        if self._is_line_open:
            echo(err=True)
            self._is_line_open = False


def print_result(line: str, *, as_json: bool, accepted: bool, **more: object) -> None:
    """Print the summary of a record, or why none was needed."""
    document = {"schema": SUBMIT_RECORD.schema, "accepted": accepted, "line": line, **more}
    echo(json.dumps(document, indent=2) if as_json else line)


def open_operator(ctx: click.Context, options: Mapping[str, Any]) -> Operator:
    """Return the operator that --socket, --operator-dir and --cluster select."""
    from esnode.sdk.agent import Agent
    from esnode.sdk.operator import Operator

    return Operator(
        Agent(control_endpoint(ctx, options["socket_path"])),
        operator_dir=options.get("operator_dir"),
        cluster=options.get("cluster_name"),
        on_progress=ProgressPrinter(prints_records=False),
    )


def apply_plan(
    operator: Operator | Session,
    plan: Plan,
    *,
    as_json: bool,
    wait_seconds: float = 0.0,
    step_seconds: float | None = None,
    poll_seconds: float = POLL_SECONDS,
    on_interrupt: str = STILL_APPLIES,
    is_timeout_an_error: bool = True,
    prints_steps: bool = True,
) -> Outcome | None:
    """Apply a plan. Without `is_timeout_an_error`, a timeout after its last record returns None."""
    from esnode.sdk.base.plan import apply

    printer = ProgressPrinter(as_json=as_json, prints_steps=prints_steps)
    run = partial(apply, operator) if isinstance(operator, Session) else operator.apply
    try:
        return run(
            plan,
            timeout_seconds=wait_seconds,
            step_timeout_seconds=step_seconds,
            poll_seconds=poll_seconds,
            on_progress=printer,
        )
    except TimedOut as error:
        if is_timeout_an_error or "accepted" not in printer.kinds:
            raise
        printer.end_line()
        note(f"note: {error}")
        return None
    except KeyboardInterrupt:
        # Once a record is signed, Ctrl-C no longer stops the change, so say that.
        if not printer.kinds & {"signed", "accepted"}:
            # `message_on_interrupt` is entered only to handle the interrupt that is raised again
            # here.
            raise
        with message_on_interrupt(on_interrupt):
            raise
    finally:
        printer.end_line()


def final_document(operator: Operator, plan: Plan, **options: Any) -> Mapping[str, Any]:
    """Apply a plan whose document says how far it got, even if it is incomplete."""
    try:
        return operator.apply(plan, **options).document
    except Incomplete as error:
        if error.outcome is None:
            raise
        return error.outcome.document
