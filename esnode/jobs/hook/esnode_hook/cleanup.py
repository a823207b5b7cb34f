"""Removes or puts away the hook's files after a command of `esnode instrument` has ended."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from . import checkpoint_files, record_fields, state_folder
from .evidence import COMMAND_LINE
from .formats import RECORD_FILE
from .messages import log
from .resume_record import load_records

if TYPE_CHECKING:
    from .settings import Settings


def after_interruption(settings: Settings) -> None:
    """Move the job's checkpoints into the checkpoint folder, unless another command uses them."""
    with contextlib.suppress(OSError):
        calls = [record.call for record in load_records(settings)]
        launchers = {call.launcher for call in calls if settings.is_this_attempt(call.started_in)}
        if launchers == {settings.launcher}:
            state_folder.put_back(settings.checkpoint_folder, settings.job_id)


def after_success(settings: Settings, *, is_whole_job: bool) -> None:
    """Remove the command's checkpoints, and the job's folder if no other command needs it.

    A Slurm job may run several commands, at once or one after another. Nothing is removed if one
    of the command's trainings was not seen to end: a shell script may have hidden its failure.
    """
    with contextlib.suppress(OSError):
        records = load_records(settings)
        own_records = [record for record in records if record.call.launcher == settings.launcher]
        judged = records if is_whole_job else own_records
        if any(record_fields.is_unfinished(vars(record.call)) for record in judged):
            log("the command succeeded, but a training did not finish; its checkpoint is kept")
            after_interruption(settings)
            return
        own_command_lines = {
            record.call.evidence.required.get(COMMAND_LINE) for record in own_records
        }
        for record in records:
            evidence = record.call.evidence
            # A loop's record from an earlier run of the same command, which this run has skipped.
            is_skipped_iteration = (
                evidence.is_repeated
                and evidence.required.get(COMMAND_LINE) in own_command_lines
                and record.call.started_in != settings.run
            )
            if is_whole_job or record in own_records or is_skipped_iteration:
                record.delete()
        if is_whole_job or not any(settings.job_folder.glob(f"*/{RECORD_FILE}")):
            checkpoint_files.remove(settings.job_folder)
            settings.job_folder.parent.rmdir()
