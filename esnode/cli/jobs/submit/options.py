"""Applies the options of ``esnode job submit``, and the caller's context, to a spec.

A command runs in the caller's directory, with the caller's variables. A job for a remote agent
takes nothing from this machine's files or environment.
"""

import os
import re
import shutil
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from esnode.base.inputs.errors import shortened
from esnode.base.inputs.ranges import expand_names
from esnode.cli.jobs.submit.caller_directory import absent_script, local_references
from esnode.cli.jobs.submit.caller_environment import caller_environment
from esnode.cli.jobs.submit.command_files import script_texts
from esnode.cli.jobs.submit.logout import logout_warning
from esnode.cli.jobs.submit.shared_port import add_shared_port
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import note
from esnode.cli.shared.remote import is_remote
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.gpu_options import (
    UUIDS_VARIABLE,
    choice_in_script,
    container_choice_in_script,
    uncorrectable_choice,
)
from esnode.jobs.model.program import default_name
from esnode.jobs.model.spec_values import RESERVED, VARIABLE_NAME, WORD_CHARACTERS_MAX
from esnode.jobs.model.variable_names import with_encoded_names
from esnode.jobs.supervisor.scripts import (
    WINDOWS_LINE_ENDS,
    has_windows_line_ends,
    script_problem,
)
from esnode.model.documents.job_spec import SpecDocument
from esnode.views.text.text import one_line

_SHELLS = ("sh", "bash", "dash", "ksh", "zsh")
_UNEXPANDED_PATTERN = re.compile(r"%(?:\d*[AaJNnstu]|\d+j)(?![A-Za-z])")
"""Slurm's patterns for a log's name, other than `%j` and `%x`."""


def command_document(command: Sequence[str], options: SubmitOptions) -> SpecDocument:
    """Return the spec document of a command given after ``--``."""
    return {"name": default_name(command[0]), "command": list(command)}


def apply_options(
    document: SpecDocument, options: SubmitOptions, *, is_job_file: bool = False
) -> None:
    """Override a spec document with the command-line options."""
    _require_current_directory()
    if options["name"]:
        document["name"] = options["name"]
    apply_resources(document, options)
    if options["priority"] is not None:
        document["priority"] = options["priority"]
    _apply_waiting(document, options)
    if options.get("interactive"):
        document["interactive"] = True
    if options.get("notify"):
        document["notify"] = True
    if (account := options.get("account")) is not None:
        document["account"] = account
    is_local = not _is_for_remote_agent()
    _apply_directories(document, options, is_local=is_local, is_job_file=is_job_file)
    _apply_environment(document, options, is_local=is_local)
    if (log_path := options.get("log_path")) is not None:
        document.setdefault("logs", {})["copy"] = _log_path(log_path, document, is_local=is_local)
    if options.get("instrument"):
        document["instrument"] = True
    if options["preemptible"]:
        document["preemptible"] = True
        # Unless the preemption policy allows stopping any job, a job is preempted only if it saves
        # checkpoints or may start over.
        has_app_checkpoint = document["checkpoint"].get("class") == "app"
        if not has_app_checkpoint and not document.get("idempotent"):
            document["idempotent"] = True
            if not document.get("interactive"):  # which is refused
                note("note: without --checkpoint, the job starts over when preempted or migrated.")

    if not options.get("is_forced"):
        refuse_certain_failures(document, is_local=is_local)
    if is_local:
        _warn_of_own_choice(document["command"])
        _warn_of_broken_scripts(document["command"], document.get("workdir", os.curdir))
        if warning := logout_warning():
            note(warning)


def _require_current_directory() -> None:
    """Exit if the directory was deleted, because no relative path can then be resolved."""
    try:
        os.getcwd()
    except FileNotFoundError:
        advice = 'Change to another directory, or run `cd "$PWD"` if it was created again'
        fail(f"the current directory was deleted. {advice}.", code=EXIT_USAGE)


def _apply_directories(
    document: SpecDocument, options: SubmitOptions, *, is_local: bool, is_job_file: bool
) -> None:
    """Set the working directory and the checkpoint, whose path is relative to it."""
    workdir = options.get("workdir")
    saves_to = options.get("checkpoint")
    checkpoint = document.setdefault("checkpoint", {})
    if options.get("private_workdir"):
        if workdir is not None:
            fail("--private-workdir and --workdir exclude each other.", code=EXIT_USAGE)
        document.pop("workdir", None)
    elif workdir is None and "workdir" not in document:
        # The checkpoint directory: from the option, else from the spec; false if there is none.
        own_folder = saves_to or (checkpoint.get("class") == "app" and checkpoint.get("path", "."))
        local_paths = local_references(document["command"], own_folder=own_folder or None)
        needs_directory = local_paths or document.get("interactive")
        if is_local and (needs_directory or not (is_job_file or _stays_private(document, options))):
            workdir = os.curdir
        elif local_paths and not options.get("is_forced"):
            advice = "copy it to the node and add `--workdir DIR`, or submit anyway with --force"
            fail(f"the remote job would not see {local_paths[0]!r}; {advice}", code=EXIT_USAGE)
    if workdir is not None:
        document["workdir"] = _workdir(workdir, is_local=is_local)

    if saves_to is not None:
        saves_to = _checkpoint_path(saves_to, document.get("workdir"))
        checkpoint |= {"class": "app", "path": saves_to}
        checkpoint.setdefault("ready", os.path.join(saves_to, "checkpoint_ready"))
    if (resume_args := options.get("resume_args")) is not None:
        checkpoint["resume_args"] = resume_args

    # If the options put the checkpoint outside the job's private directory, it is marked as shared.
    has_app_checkpoint = checkpoint.get("class") == "app"
    is_private = "workdir" not in document and not os.path.isabs(saves_to or "")
    if has_app_checkpoint and not is_private and (workdir or saves_to):
        checkpoint["shared"] = True


def _stays_private(document: SpecDocument, options: SubmitOptions) -> bool:
    """Whether a command that uses no file of the current directory gets a private one."""
    # A container writes to its own file system, and to the paths that it mounts.
    if options.get("private_defaults") or container_command(document["command"]):
        return True
    return not os.access(os.getcwd(), os.W_OK)


def _warn_of_own_choice(command: Sequence[str]) -> None:
    """Warn if a script selects GPUs by itself, because it could use those of another job.

    The agent corrects such a choice in a command's options, but cannot rewrite a script.
    """
    texts = script_texts(command)
    if code := next(filter(None, map(choice_in_script, texts)), ""):
        note(
            f"warning: the script seems to choose GPUs by itself (`{one_line(shortened(code))}`), "
            "so it may use those of another job. Let it use $CUDA_VISIBLE_DEVICES as the job "
            "gets it."
        )
    if code := next(filter(None, map(container_choice_in_script, texts)), ""):
        note(
            f"warning: the script starts a container with `{one_line(shortened(code))}`, which may "
            f"select the GPUs of another job. Give the container the GPUs in ${UUIDS_VARIABLE}."
        )


def _warn_of_broken_scripts(command: Sequence[str], folder: str) -> None:
    """Only warn, because another node may have the script's interpreter."""
    program = os.path.join(folder, command[0])
    if "/" in command[0] and (problem := script_problem(program)):
        note(one_line(f"warning: {command[0]} {problem}."))
    elif os.path.basename(command[0]) in _SHELLS:
        # A shell runs such a script, and passes the carriage returns on in arguments.
        script = next((word for word in command[1:] if not word.startswith("-")), "")
        if has_windows_line_ends(os.path.join(folder, script)):
            note(one_line(f"warning: {script} {WINDOWS_LINE_ENDS}."))


def apply_gpu_models(document: SpecDocument, texts: Sequence[str]) -> None:
    """Put the values of `--gpu-model` into a job's document, or exit with a usage error."""
    models = [model.strip() for text in texts for model in text.split(",")]
    if not models:
        return
    if not all(models):
        fail("--gpu-model: a name is empty. `esnode gpus` lists the models.", code=EXIT_USAGE)
    if not document.get("devices", {}).get("gpu"):
        fail("--gpu-model: the job has no GPU. Add --gpus N.", code=EXIT_USAGE)
    document["devices"]["gpu_model"] = models


def named_variables(options: SubmitOptions) -> dict[str, str]:
    """Return the variables of `--env` as a spec has them, or exit with a usage error."""
    variables = dict(map(_variable, options.get("env", ())))
    _refuse_oversized(variables)
    return with_encoded_names(variables)


def _apply_environment(document: SpecDocument, options: SubmitOptions, *, is_local: bool) -> None:
    given = document.get("environment", {}) | dict(map(_variable, options.get("env", ())))
    if not is_local:
        _refuse_oversized(given)
        document["environment"] = with_encoded_names(given)
        return
    fills_container = options.get("env_all", False)
    caller = caller_environment(
        document["command"],
        keeps_directory=_is_current_directory(document.get("workdir")),
        fills_container=fills_container,
    )
    _refuse_oversized(caller.passed | given)
    document["environment"] = with_encoded_names(caller.passed | given)
    add_shared_port(document, fills_container=fills_container)
    if document.get("interactive"):
        return  # the terminal carries the withheld variables, and stores none
    if missed := [one_line(name) for name in caller.secrets if name not in given]:
        note(
            f"note: secrets are not passed to the job: {', '.join(missed)}. "
            f"If it needs one, add `--env {missed[0]}`."
        )
    if missed := [one_line(name) for name in caller.oversized if name not in given]:
        note(
            f"note: these variables are too large to pass to the job: {', '.join(missed)}. "
            "If it needs one, write the value to a file."
        )


def _refuse_oversized(variables: Mapping[str, str]) -> None:
    """Exit if `PATH`, or a variable that the user has named, does not fit into a spec."""
    for name, value in variables.items():
        if len(value) > WORD_CHARACTERS_MAX:
            fail(
                f"the variable {one_line(name)} has {len(value):,} characters, but a job's "
                f"variable may have at most {WORD_CHARACTERS_MAX:,}. Shorten the value.",
                code=EXIT_USAGE,
            )


def _is_current_directory(path: str | None) -> bool:
    try:
        return path is not None and os.path.samefile(path, os.curdir)
    except OSError:
        return False


def _log_path(path: str, document: SpecDocument, *, is_local: bool) -> str:
    if document.get("interactive"):
        fail(
            "--log: an interactive job writes only to its terminal. Remove --log.", code=EXIT_USAGE
        )
    if pattern := _UNEXPANDED_PATTERN.search(os.path.basename(path)):
        note(
            f"warning: --log keeps {pattern[0]} as typed. Only %j (the job's ID) and %x (its name) "
            "are replaced."
        )
    if not is_local:
        return path
    absolute = os.path.abspath(os.path.expanduser(path))
    folder = os.path.dirname(absolute)
    if os.path.isdir(absolute):
        fail(f"--log: {path!r} is a directory. Name a file, such as %x-%j.log.", code=EXIT_USAGE)
    _require_directory("--log", folder)
    if not os.access(absolute if os.path.exists(absolute) else folder, os.W_OK):
        fail(f"--log: you cannot write {absolute!r}. Name another file.", code=EXIT_USAGE)
    return absolute


def _workdir(path: str, *, is_local: bool) -> str:
    if not is_local:
        if not os.path.isabs(path):
            advice = "with a remote agent, give an absolute path on the node"
            fail(f"--workdir: {path!r} is relative; {advice}", code=EXIT_USAGE)
        return os.path.normpath(path)
    absolute = os.path.abspath(os.path.expanduser(path))
    _require_directory("--workdir", path)
    return absolute


def _require_directory(option: str, path: str) -> None:
    try:
        # The final dot needs the permission to enter the directory.
        os.stat(path and f"{os.path.abspath(os.path.expanduser(path))}/{os.curdir}")
    except PermissionError:
        advice = "Check its permissions, and those of the folders above it"
        fail(f"{option}: you may not enter {path!r}. {advice}.", code=EXIT_USAGE)
    except OSError, ValueError:
        fail(f"{option}: {path!r} is not a directory. Create it first.", code=EXIT_USAGE)


def refuse_certain_failures(document: SpecDocument, *, is_local: bool) -> None:
    """Exit with a usage error if the job could only fail."""
    command = document["command"]
    folder = document.get("workdir", os.curdir)
    container = container_command(command)
    if container and container.requests_gpus and not document.get("devices", {}).get("gpu"):
        advice = "Add --gpus N before --; the container then gets exactly those GPUs"
        fail(f"The container asks for GPUs, but the job has none. {advice}.", code=EXIT_USAGE)
    gpus_count = document.get("devices", {}).get("gpu", 0)
    if not container and (problem := uncorrectable_choice(command, gpus_count)):
        fail(f"{problem}.", code=EXIT_USAGE)

    # The remaining checks look at this machine, which says nothing about a remote node.
    if not is_local:
        return
    if reason := _why_not_a_program(command[0], folder):
        fail(reason, code=EXIT_USAGE)
    if os.path.basename(command[0]) == "sudo" and os.geteuid() != 0:
        advice = "Remove sudo from the command, or submit the job as root"
        fail(f"A job cannot gain privileges. {advice}.", code=EXIT_USAGE)
    if os.geteuid() != 0 and _needs_setuid(command):
        advice = f"Add --userns after `{command[0]} {command[1]}`"
        fail(
            f"This Apptainer is setuid, and a job cannot gain privileges. {advice}.",
            code=EXIT_USAGE,
        )
    if os.path.isdir(folder) and (script := absent_script(command, folder)):
        advice = "If it will exist when the job starts, submit with --force"
        fail(f"{script!r} does not exist in {os.path.abspath(folder)}. {advice}.", code=EXIT_USAGE)


def _needs_setuid(command: Sequence[str]) -> bool:
    """Whether Apptainer or Singularity would use its setuid starter.

    A job cannot gain privileges, so the starter would fail, with an error that suggests a broken
    installation.
    """
    name, *words = command
    is_apptainer = os.path.basename(name) in ("apptainer", "singularity")
    if not is_apptainer or words[:1] not in (["exec"], ["run"]) or {"--userns", "-u"} & set(words):
        return False
    if not (program := shutil.which(name)):
        return False
    prefix = Path(program).resolve().parents[1]
    product = Path(program).resolve().name  # Apptainer also installs the name `singularity`
    settings = (prefix.parent if prefix == Path("/usr") else prefix) / "etc" / product
    try:
        if re.search(rb"(?m)^allow setuid *= *no", (settings / f"{product}.conf").read_bytes()):
            return False
        starter = prefix / "libexec" / product / "bin" / "starter-suid"
        return bool(starter.stat().st_mode & stat.S_ISUID)
    except OSError:
        return False


def _why_not_a_program(word: str, folder: str) -> str:
    """Return why a command's first word cannot be executed without a shell; empty if it can."""
    path = os.path.join(folder, word)
    if "/" in word and os.path.isfile(path):
        return "" if os.access(path, os.X_OK) else f"{word!r} is not executable. Run `chmod +x`."
    if name := re.match(r"(\w+)=", word):
        if name[1] in RESERVED:
            return f"The agent sets {name[1]}. Remove it from the command, and use --gpus N."
        return (
            f"A job starts without a shell. Set {name[1]} with `--env {name[1]}=VALUE` before --."
        )
    if " " in word and not shutil.which(word):
        return "A job starts without a shell. For a shell command, write `-- sh -c 'COMMAND'`."
    return ""


def _checkpoint_path(path: str, workdir: str | None) -> str:
    """Return a path below `workdir` as relative, and any other as absolute."""
    if workdir is None or not path:
        return path
    absolute = os.path.normpath(os.path.join(workdir, path))
    relative = os.path.relpath(absolute, workdir)
    return absolute if relative.split(os.sep)[0] == os.pardir else relative


def apply_resources(document: SpecDocument, options: SubmitOptions) -> None:
    """Set the job's resources, limits and nodes, or exit with a usage error."""
    if options["gpus"] is not None:
        document.setdefault("devices", {})["gpu"] = options["gpus"]
    elif options.get("shared"):
        document.setdefault("devices", {}).setdefault("gpu", 1)
    apply_gpu_models(document, options.get("gpu_model", ()))
    if (retries := options.get("retries")) is not None:
        document["retries"] = retries
    if (time_limit := options.get("time_limit")) is not None:
        document["time_limit"] = time_limit
    if (power_limit := options.get("power_limit")) is not None:
        document.setdefault("power", {})["limit"] = power_limit
    if (memory := options.get("memory")) is not None:
        document["memory"] = _size("--mem", memory, "MiB for megabytes, as Slurm reads it")
    if (cpus := options.get("cpus")) is not None:
        document["cpus"] = cpus
    if (gpu_memory := options.get("gpu_memory")) is not None:
        if not document.get("devices", {}).get("gpu"):
            fail("--gpu-memory: the job has no GPU. Add --gpus N.", code=EXIT_USAGE)
        # A card that is sold with 80 GB reports a little less than 80 GiB.
        decimal = re.sub(r"(?i)(?<=[0-9])g$", "GB", gpu_memory)
        is_from_nvidia_smi = decimal.strip().isdecimal() and len(decimal.strip()) > 3
        unit = (
            "MiB for mebibytes, as nvidia-smi shows" if is_from_nvidia_smi else "GB for gigabytes"
        )
        document["devices"]["gpu_memory"] = _size("--gpu-memory", decimal, unit)
    if options.get("shared"):
        _share_gpu(document)
    if options.get("node"):
        if any("/" in name or name.startswith((".", "~")) for name in options["node"]):
            fail("-w and --node name a node. For a directory, use --workdir DIR.", code=EXIT_USAGE)
        names = [name.strip() for name in expand_names(options["node"])]
        document.setdefault("placement", {})["nodes"] = names


def _apply_waiting(document: SpecDocument, options: SubmitOptions) -> None:
    if after := options.get("after"):
        document["after"] = list(after)
    if after_any := options.get("after_any"):
        document["after_any"] = list(after_any)
    if (at_most := options.get("at_most")) is not None:
        document["at_most"] = at_most


def _share_gpu(document: SpecDocument) -> None:
    devices = document.setdefault("devices", {})
    if devices.get("gpu") != 1 or not devices.get("gpu_memory"):
        fail(
            "--shared needs one GPU and the most GPU memory that the job uses, as in "
            "`--shared --gpu-memory 6GB`.",
            code=EXIT_USAGE,
        )
    devices["shared"] = True


def _size(option: str, text: str, likely_unit: str) -> str:
    if text.strip().isdecimal() and text.strip("0 "):
        fail(f"{option}: {text!r} has no unit; write {text}{likely_unit}", code=EXIT_USAGE)
    # Slurm's K, M, G and T are powers of 1024.
    return re.sub(r"(?i)(?<=[0-9])([kmgt])$", r"\1iB", text)


def _is_for_remote_agent() -> bool:
    ctx = click.get_current_context(silent=True)
    return ctx is not None and is_remote(ctx)


def _variable(text: str) -> tuple[str, str]:
    name, has_value, value = text.partition("=")
    if not VARIABLE_NAME.fullmatch(name) and name not in os.environ:
        fail(f"--env: {shortened(name)!r} is not a variable's name.", code=EXIT_USAGE)
    if not has_value and name not in os.environ:
        fail(f"--env: {name!r} is not set in your environment. Use NAME=VALUE.", code=EXIT_USAGE)
    return name, value if has_value else os.environ[name]
