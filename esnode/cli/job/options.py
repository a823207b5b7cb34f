"""Applies the options of ``esnode job submit``, and the caller's directory and PATH, to a spec.

Only a command that runs a script from the current directory is tied to that directory. Any other
command gets a private directory, so it can be placed on nodes without a shared file system.
A job for a remote agent takes nothing from this machine's files or PATH.
"""

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from typing import Any

import click

from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import note
from esnode.cli.shared.remote import is_remote
from esnode.inputs._ranges import expand_names
from esnode.workloads.launch import PATH
from esnode.workloads.runnable import local_scripts, missing_script


def command_document(command: Sequence[str], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec document of a command given after ``--``."""
    program = command[0]
    name = re.sub(r"[^a-z0-9._-]+", "-", os.path.basename(program).partition(" ")[0].lower())
    document: dict[str, Any] = {"name": name[:63].strip("._-") or "job", "command": list(command)}
    if options.get("workdir") is not None or _is_for_remote_agent():
        return document
    default, own = shutil.which(program, path=PATH), shutil.which(program)
    if local_scripts(command, "."):
        document |= {"workdir": os.getcwd(), "environment": {"PATH": _caller_path()}}
    elif own and not default:
        document["environment"] = {"PATH": _caller_path()}
    elif own and default:
        has_path = any(text.partition("=")[0] == "PATH" for text in options.get("env", ()))
        if not has_path and not os.path.samefile(os.path.dirname(own), os.path.dirname(default)):
            note(f"note: the job runs {default}; add `--env PATH` to run {own}.")
    return document


def apply_options(document: dict[str, Any], options: Mapping[str, Any]) -> None:
    """Override a spec document with the command-line options."""
    if options["name"]:
        document["name"] = options["name"]
    if options["gpus"] is not None:
        document.setdefault("devices", {})["gpu"] = options["gpus"]
    if options["priority"] is not None:
        document["priority"] = options["priority"]
    _apply_limits(document, options)
    environment = document.setdefault("environment", {})
    environment.update(map(_variable, options.get("env", ())))
    workdir, saves_to = options.get("workdir"), options.get("checkpoint")
    is_local = not _is_for_remote_agent()
    if workdir is not None and not is_local:
        if not os.path.isabs(workdir):
            advice = "with a remote agent, give an absolute path on the node"
            fail(f"--workdir: {workdir!r} is relative; {advice}", code=EXIT_USAGE)
        document["workdir"] = os.path.normpath(workdir)
    elif workdir is not None:
        document["workdir"] = os.path.abspath(os.path.expanduser(workdir))
        if not workdir or not os.path.isdir(document["workdir"]):
            fail(f"--workdir: {workdir!r} is not a directory. Create it first.", code=EXIT_USAGE)
        environment.setdefault("PATH", _caller_path())
    checkpoint = document.setdefault("checkpoint", {})
    if saves_to is not None:
        if os.path.isabs(saves_to) and "workdir" in document:
            saves_to = os.path.relpath(saves_to, document["workdir"])
        checkpoint |= {"class": "app", "path": saves_to}
        checkpoint.setdefault("ready", os.path.join(saves_to, "checkpoint_ready"))
    saves = checkpoint.get("class") == "app"
    if saves and "workdir" in document and (workdir or saves_to):
        checkpoint["shared"] = True
    if options["preemptible"]:
        document["preemptible"] = True
        if not saves and not document.get("idempotent"):
            document["idempotent"] = True
            note("note: without --checkpoint, the job starts over when preempted or migrated.")
    if "workdir" not in document:
        _note_local_files(document["command"], is_local=is_local)
    folder = document.get("workdir", ".")
    if is_local and (script := missing_script(document["command"], folder)):
        note(f"note: {script!r} does not exist in {os.path.abspath(folder)}; the job may fail.")


def _apply_limits(document: dict[str, Any], options: Mapping[str, Any]) -> None:
    if options.get("time_limit") is not None:
        document["time_limit"] = options["time_limit"]
    if options.get("power_limit") is not None:
        document.setdefault("power", {})["limit"] = options["power_limit"]
    if (memory := options.get("memory")) is not None:
        if memory.strip().isdecimal() and memory.strip("0 "):
            advice = f"write {memory}MiB for megabytes, as Slurm reads it"
            fail(f"--mem: {memory!r} has no unit; {advice}", code=EXIT_USAGE)
        # Slurm's K, M, G and T are powers of 1024.
        document["memory"] = re.sub(r"(?i)(?<=[0-9])([kmgt])$", r"\1iB", memory)
    if options.get("node"):
        names = [name.strip() for name in expand_names(options["node"])]
        document.setdefault("placement", {})["nodes"] = names


def _is_for_remote_agent() -> bool:
    ctx = click.get_current_context(silent=True)
    return ctx is not None and is_remote(ctx)


def _note_local_files(command: Sequence[str], *, is_local: bool) -> None:
    paths = (word.rpartition("=")[2] for word in command[1:])
    local = [path for path in paths if not os.path.isabs(path) and os.path.exists(path)]
    if local := local or local_scripts(command, "."):
        advice = (
            "add `--workdir .` to run it here"
            if is_local
            else "copy it to the node, and add `--workdir DIR`"
        )
        note(f"note: the job runs in a private directory and will not see {local[0]!r}; {advice}.")


def _caller_path() -> str:
    folders = filter(None, (os.environ.get("PATH") or PATH).split(":"))
    return ":".join(dict.fromkeys(map(os.path.abspath, folders)))


def _variable(text: str) -> tuple[str, str]:
    name, has_value, value = text.partition("=")
    if not has_value and name not in os.environ:
        fail(f"--env: {name!r} is not set in your environment. Use NAME=VALUE.", code=EXIT_USAGE)
    return name, value if has_value else os.environ[name]
