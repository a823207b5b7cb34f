"""Finds the requirements of a job that a node cannot meet, however long the job waits."""

import os
from collections import Counter
from collections.abc import Sequence

from esnode.base.text import counted
from esnode.base.user_folders import reach
from esnode.jobs.model.program import NO_PROGRAM, PATH
from esnode.jobs.model.project import is_marker
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.rules.filters import GIB
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity
from esnode.jobs.placement.rules.model_choice import matches_model

_DECIMALS_MAX = 10
"""Enough for one byte in GiB."""


def is_selected(spec: JobSpec, node_id: str, name: str, rack: str) -> bool:
    """Return whether `placement.nodes` and `placement.racks` allow a node."""
    is_named = not spec.nodes or name in spec.nodes or node_id in spec.nodes
    return is_named and (not spec.racks or rack in spec.racks)


def missing_hardware(spec: JobSpec, machine: NodeCapacity) -> str:
    """Return what the node lacks even when idle and healthy. Unknown values count as sufficient."""
    gpus = counted(spec.gpu_count, "GPU")
    if spec.gpu_count > len(machine.gpus):
        return f"needs {gpus} on one node, but the node has {len(machine.gpus)}"
    if shortage := _gpu_shortage(spec, machine.gpus):
        return f"needs {gpus} {shortage}"
    memory = machine.memory_total_bytes
    if memory is not None and spec.memory_bytes > memory:
        needed, present = _distinct_gib(spec.memory_bytes, memory)
        return f"needs {needed} GiB of memory, but the node has {present} GiB"
    if machine.cpu_count is not None and spec.cpu_count > machine.cpu_count:
        return f"needs {spec.cpu_count} CPUs, but the node has {machine.cpu_count}"
    return ""


def missing_files(spec: JobSpec, paths: tuple[str, ...]) -> str:
    """Return which of the job's files is certainly absent; empty if none. Blocks."""
    program = spec.command[0]
    folders = dict(spec.environment).get("PATH", PATH).split(":")
    places = [program] if "/" in program else [os.path.join(folder, program) for folder in folders]
    # A relative path may appear when a checkpoint is restored.
    if all(os.path.isabs(place) and _is_absent(place) for place in places):
        return NO_PROGRAM
    if any(_is_absent(path) for path in paths if not is_marker(path)):
        return "a path in the job's command or workdir is missing"
    return ""


def _gpu_shortage(spec: JobSpec, gpus: Sequence[GpuCapacity]) -> str:
    """Return why too few GPUs suit the job, as the end of a sentence about the job's GPUs.

    The model, the memory and the power each narrow the GPUs down. The first that leaves too few is
    the cause, and its figures describe the GPUs that met the earlier requirements.
    """
    needs = []
    of_model = [gpu for gpu in gpus if _is_of_model(spec, gpu)]
    if spec.gpu_models:
        needs.append(f"of model {' or '.join(spec.gpu_models)}")
    if len(of_model) < spec.gpu_count:
        return f"{needs[0]}, but the node has {_models_text(gpus)}"

    large = [gpu for gpu in of_model if _suffices(gpu.memory_total_bytes, spec.gpu_memory_bytes)]
    if spec.gpu_count and not large:
        largest = max(of_model, key=lambda gpu: gpu.memory_total_bytes or 0)
        needed, present = _distinct_gib(spec.gpu_memory_bytes, largest.memory_total_bytes or 0)
        needed, present = _shortest(needed), _shortest(present)
        found = f"the node's have {present}"
        if any(gpu.memory_total_bytes != largest.memory_total_bytes for gpu in gpus):
            scope = " of that model" if spec.gpu_models else ""
            found = f"the node's largest{scope} has {present} GiB"
            found += f" ({largest.model})" if largest.model else ""
        return f"{' '.join((*needs, f'with {needed} GiB'))}, but {found}"
    if too_small := [gpu for gpu in of_model if gpu not in large]:
        nearest_bytes = max(gpu.memory_total_bytes or 0 for gpu in too_small)
        needed, _ = _distinct_gib(spec.gpu_memory_bytes, nearest_bytes)
        needs.append(f"with {_shortest(needed)} GiB")
    if len(large) < spec.gpu_count:
        return f"{' '.join(needs)}, but the node has only {len(large)} of them"

    strong = [gpu for gpu in large if _suffices(gpu.highest_watts, spec.minimum_watts or 0)]
    if len(strong) >= spec.gpu_count:
        return ""
    needs.append(f"{'and' if too_small else 'with'} {spec.minimum_watts} W")
    found = f"the node has only {len(strong)} of them"
    if not strong:
        highest_watts = max(gpu.highest_watts or 0.0 for gpu in large)
        is_uniform = all(gpu.highest_watts == highest_watts for gpu in gpus)
        subject = "the node's allow" if is_uniform else "the node's suitable GPUs allow at most"
        found = f"{subject} {int(highest_watts)} W"
    return f"{' '.join(needs)}, but {found}"


def _is_of_model(spec: JobSpec, gpu: GpuCapacity) -> bool:
    return not spec.gpu_models or not gpu.model or matches_model(spec.gpu_models, gpu.model)


def _suffices(present: float | None, needed: float) -> bool:
    return present is None or present >= needed


def _models_text(gpus: Sequence[GpuCapacity]) -> str:
    counts = Counter(gpu.model for gpu in gpus if gpu.model)
    if len(counts) == 1:
        return next(iter(counts))
    return " and ".join(f"{count} x {model}" for model, count in counts.items())


def _distinct_gib(needed_bytes: int, present_bytes: int) -> tuple[str, str]:
    """Format two sizes in GiB, with as many decimals as it takes to tell them apart."""
    for decimals in range(1, _DECIMALS_MAX + 1):
        needed, present = (f"{size / GIB:,.{decimals}f}" for size in (needed_bytes, present_bytes))
        if needed != present:
            break
    return needed, present


def _shortest(number: str) -> str:
    return number.replace(",", "").rstrip("0").removesuffix(".")


def _is_absent(path: str) -> bool:
    try:
        os.stat(reach(path))
    except OSError as error:  # the job's user may see what the agent cannot, as with root_squash
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
