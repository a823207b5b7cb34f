"""Wraps the container programs on a job's PATH, for the containers that its scripts start.

Apptainer prefers the job's `APPTAINERENV_` variables to the plain ones, which a script sets to give
each container one GPU. Its wrapper makes those copies follow the plain variables. Docker and Podman
count all of the node's GPUs, so their wrapper runs `in_script`.

The wrapper runs a copy of `in_script` in the job's directory, so that an upgrade of esnode cannot
affect a running job. If it cannot run the copy, it refuses every command that may ask for GPUs.
"""

import io
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

from esnode.jobs.model import container_command
from esnode.jobs.process.containers import in_script
from esnode.jobs.process.containers.arguments import nvidia_uuids

_FOLDER = "bin"
_SELECTING = (
    "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ZE_AFFINITY_MASK",
)  # fmt: skip
_ENGINE_CLIENTS = ("docker", "podman")
_SCRIPT_COPY = ".in_script.zip"
_FOLLOW = """\
given={value}
if [ "${{APPTAINERENV_{name}-$given}}" != "$given" ]; then chosen=$APPTAINERENV_{name}
elif [ "${{SINGULARITYENV_{name}-$given}}" != "$given" ]; then chosen=$SINGULARITYENV_{name}
else chosen=${{{name}-$given}}
fi
export APPTAINERENV_{name}="$chosen" SINGULARITYENV_{name}="$chosen"
"""
_TRANSLATE = """\
case "$*" in *--gpus*|*nvidia.com/gpu=*|*NVIDIA_VISIBLE_DEVICES*)
    [ -x {python} ] && [ -r {script} ] && exec {python} -S -I {script} {arguments} "$@"
    echo {refusal} >&2
    exit {exit_code}
esac
"""


def wrap_container_programs(folder: Path, environment: Mapping[str, str], gpus: list[str]) -> str:
    """Write the wrappers into a job's state directory; return its PATH. Raises `OSError`."""
    wrappers = folder / _FOLDER
    shutil.rmtree(wrappers, ignore_errors=True)
    path = environment["PATH"]
    if not gpus:
        return path
    for name in ("apptainer", "singularity", *_ENGINE_CLIENTS):
        program = shutil.which(name, path=path)
        if program is None:
            continue
        if name not in _ENGINE_CLIENTS:
            _write_wrapper(wrappers / name, _follow_plain_variables(environment), program)
        elif uuids := nvidia_uuids(gpus):
            indexes = environment.get("CUDA_VISIBLE_DEVICES", "")
            _write_engine_wrapper(wrappers / name, ",".join(uuids), indexes, program)
    return f"{wrappers}:{path}" if wrappers.exists() else path


def renew_wrappers(folder: Path) -> None:
    """Rewrite the Docker and Podman wrappers of a running job. Raises `OSError` or `ValueError`.

    A wrapper may name a Python that an upgrade has moved. The arguments come from the wrapper
    itself, because a search of the job's PATH could hang, or find another program.
    """
    for name in _ENGINE_CLIENTS:
        wrapper = folder / _FOLDER / name
        if wrapper.exists():
            words = shlex.split(wrapper.read_text(errors="surrogateescape"))
            _script, uuids, indexes, program, *_ = words[words.index("-I") + 1 :]
            _write_engine_wrapper(wrapper, uuids, indexes, program)


def _write_engine_wrapper(wrapper: Path, uuids: str, indexes: str, program: str) -> None:
    script = wrapper.with_name(_SCRIPT_COPY)
    _install(script, _script_archive())
    refusal = (
        f"esnode: cannot limit the container to the job's GPUs, because {sys.executable} cannot "
        f"run {script}. Run {program} by this path, with the GPUs in $ESNODE_JOB_GPU_UUIDS."
    )
    body = _TRANSLATE.format(
        python=shlex.quote(sys.executable),
        script=shlex.quote(str(script)),
        arguments=shlex.join([uuids, indexes, program]),
        refusal=shlex.quote(refusal),
        exit_code=in_script.EXIT_REFUSED,
    )
    _write_wrapper(wrapper, body, program)


def _script_archive() -> bytes:
    """Return `in_script` and the module that it imports, as an archive that Python can run."""
    import zipfile  # late, because most nodes run no containers

    parts = container_command.__name__.split(".")
    files = {"/".join([*parts[:depth], "__init__.py"]): b"" for depth in range(1, len(parts))}
    files["/".join(parts) + ".py"] = Path(container_command.__file__).read_bytes()
    files["__main__.py"] = Path(in_script.__file__).read_bytes()
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, source in files.items():
            archive.writestr(zipfile.ZipInfo(name), source)  # undated, so that copies are equal
    return content.getvalue()


def _write_wrapper(wrapper: Path, body: str, program: str) -> None:
    text = f'#!/bin/sh\n{body}exec {shlex.quote(program)} "$@"\n'
    _install(wrapper, text.encode(errors="surrogateescape"))


def _install(path: Path, content: bytes) -> None:
    """Replace the file atomically, because the job may run it at any moment."""
    if path.exists() and path.read_bytes() == content:
        return
    path.parent.mkdir(exist_ok=True)
    path.parent.chmod(0o755)
    temporary = path.with_name(".new")
    temporary.write_bytes(content)
    temporary.chmod(0o755)
    temporary.replace(path)


def _follow_plain_variables(environment: Mapping[str, str]) -> str:
    names = (name for name in _SELECTING if f"APPTAINERENV_{name}" in environment)
    return "".join(
        _FOLLOW.format(name=name, value=shlex.quote(environment[name])) for name in names
    )
