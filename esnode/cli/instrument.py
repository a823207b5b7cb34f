"""`esnode instrument`: the training hook under Slurm, Kubernetes or any other scheduler."""

from pathlib import Path

import click

from cluster.base import system
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.text import echo
from esnode.jobs.hook.installation import install


@click.command(context_settings={"allow_interspersed_args": False})
@click.option("--checkpoint", metavar="DIR", help="Checkpoint folder; every attempt must see it.")
@click.option(
    "--job-id",
    metavar="NAME",
    help="A name that is the same in every attempt. Default: the Slurm or Kubernetes job.",
)
@click.option(
    "--resume-args",
    metavar="ARGUMENTS",
    help="Add these arguments to the command once the job has written a checkpoint. "
    "{latest} in a path stands for the newest checkpoint's number.",
)
@click.option(
    "--install",
    "install_folder",
    metavar="FOLDER",
    help="Only copy the hook to FOLDER. `python FOLDER` then replaces `esnode instrument`.",
)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.pass_context
def instrument(
    ctx: click.Context,
    checkpoint: str | None,
    job_id: str | None,
    resume_args: str | None,
    install_folder: str | None,
    command: tuple[str, ...],
) -> None:
    """Run a training command that reports its steps, saves when it is stopped, and resumes.

    Any PyTorch program reports its steps to the node's agent, if there is one. With --checkpoint,
    an unmodified Hugging Face Trainer or Lightning script also saves at its next step on SIGTERM
    or SIGUSR1, and exits. The job's next attempt resumes at that step.

    \b
      srun esnode instrument -- python train.py
      srun esnode instrument --checkpoint out -- torchrun train.py
      esnode instrument --checkpoint out --job-id run1 -- python train.py
      esnode instrument --install esnode-hook

    Exit codes: 143 stopped and able to resume, 2 usage error, otherwise that of the command.
    """
    from esnode.jobs.hook.esnode_hook.job_identity import UsageError
    from esnode.jobs.hook.esnode_hook.launcher import run_command

    if install_folder is not None:
        if command or (checkpoint, job_id, resume_args) != (None, None, None):
            fail("--install runs no command. Pass it alone.", code=EXIT_USAGE)
        _install(install_folder)
        return
    if not command:
        fail("No command was given. Add it after `--`.", code=EXIT_USAGE)
    if not system.IS_LINUX:
        fail(system.needs_linux("esnode instrument"), code=EXIT_USAGE)
    try:
        code = run_command(
            list(command),
            checkpoint=checkpoint,
            job_id=job_id,
            resume_args=resume_args,
            provide_hook=_copy_hook,
        )
    except UsageError as error:
        fail(str(error), code=EXIT_USAGE)
    ctx.exit(code)


def _copy_hook(temporary_folder: Path) -> Path:
    install(temporary_folder / "hook")
    return temporary_folder / "hook"


def _install(folder: str) -> None:
    if not folder:
        fail("--install is empty. Name a folder for the hook.", code=EXIT_USAGE)
    try:
        install(Path(folder))
    except OSError as error:
        message = f"Cannot install the hook in {folder}: {error.strerror}. Name a writable folder."
        fail(message, code=EXIT_DEGRADED)
    echo(f"Hook installed. Run: python {folder} --checkpoint DIR -- COMMAND")
