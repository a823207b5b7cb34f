"""Says in one line what a submitted job gets."""

import os
from collections.abc import Sequence

from esnode.base.text import counted, exact_duration, stated_size
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.project import project_of
from esnode.jobs.model.references import expanded_path
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.time_limits import parse_time_limit
from esnode.model.documents.jobs import JobDocument

_NAMED_MAX = 3


def summary_line(spec: JobSpec, document: JobDocument, *, has_chosen_gpus: bool) -> str:
    """Name the GPUs, the time limit, the directory, and the version of the files."""
    gpus = counted(spec.gpu_count, "GPU")
    if not spec.gpu_count:
        gpus = "no GPU" if has_chosen_gpus else "no GPU (add --gpus 1)"
    if spec.is_gpu_shared:
        gpus = f"{stated_size(spec.gpu_memory_bytes)} of a shared GPU (other jobs can slow it)"
    # The agent gives a job without a limit the longest that its user may have.
    accepted = document.get("spec")
    seconds = (
        parse_time_limit(accepted.get("time_limit", 0)) if accepted else spec.time_limit_seconds
    )
    parts = [
        f"gets {gpus}",
        f"stops after {exact_duration(seconds)}" if seconds else "has no time limit",
        f"runs in {_directory(spec)}",
    ]
    if spec.log_copy_path:
        path = expanded_path(spec.log_copy_path, document["id"], spec.name)
        parts.append(f"logs to {_from_home(path)}")
    return f"{spec.name} {', '.join(parts)}, and {_files(spec, document)}"


def _files(spec: JobSpec, document: JobDocument) -> str:
    caller = caller_process(dict(spec.environment))
    project = project_of(caller.project)
    files_count = project.files_count if project else 0
    if document.get("files_warning") or not (files_count or caller.scripts):
        return "reads its files as they are when it runs"
    scripts = "script" if len(caller.scripts) == 1 else "scripts"
    if not project or not files_count:
        return f"reads its files as they are when it runs, except its {scripts}"
    present = "takes its files as they are at its first start"
    if caller.scripts:  # a start never takes an edited script; see `rules.action_for`
        present += f", except its {scripts}"
    if project.has_predecessors:
        return f"{present}, because it waits for other jobs"
    if document.get("is_agent_root") is False:
        return f"{present}, because the agent is not root"
    return f"keeps {counted(files_count, 'file')} as submitted"


def waiting_line(subject: str, predecessor_names: Sequence[str]) -> str:
    """Name the jobs that a job waits for."""
    names = list(dict.fromkeys(predecessor_names))
    if len(predecessor_names) <= _NAMED_MAX:
        return f"{subject} waits for {', '.join(predecessor_names)}"
    more = ", ..." if len(names) > _NAMED_MAX else ""
    shown = ", ".join(names[:_NAMED_MAX])
    return f"{subject} waits for {len(predecessor_names):,} jobs: {shown}{more}"


def _directory(spec: JobSpec) -> str:
    if container_command(spec.command):
        return "its container"
    return _from_home(spec.workdir) if spec.workdir else "a private directory"


def _from_home(path: str) -> str:
    home = os.path.expanduser("~")
    return f"~{path.removeprefix(home)}" if f"{path}/".startswith(f"{home}/") else path
