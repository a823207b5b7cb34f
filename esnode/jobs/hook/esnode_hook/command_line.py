"""The command line of `python FOLDER`, for an image that has the hook but not esnode."""

from __future__ import annotations

import argparse
from pathlib import Path

from .job_identity import UsageError
from .launcher import run_command


def main(hook_folder: str) -> int:
    """Run the command that the arguments name, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog=f"python {hook_folder}",
        usage="%(prog)s [--checkpoint DIR] [--job-id NAME] [--resume-args ARGUMENTS] -- COMMAND...",
        description="Run a training command that reports its steps. With --checkpoint, it also "
        "saves on SIGTERM or SIGUSR1, and resumes.",
    )
    parser.add_argument("--checkpoint", metavar="DIR", help="checkpoint folder")
    parser.add_argument("--job-id", metavar="NAME", help="default: the Slurm or Kubernetes job")
    parser.add_argument(
        "--resume-args", metavar="ARGUMENTS", help="added once the job has written a checkpoint"
    )
    parser.add_argument("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    options = parser.parse_args()
    command = options.command[1:] if options.command[:1] == ["--"] else options.command
    if not command:
        parser.error("No command was given. Add it after `--`.")
    try:
        return run_command(
            command,
            checkpoint=options.checkpoint,
            job_id=options.job_id,
            resume_args=options.resume_args,
            provide_hook=lambda _: Path(hook_folder),
        )
    except UsageError as error:
        parser.error(str(error))
