"""Finds the requirements of a job that a node cannot meet, however long the job waits."""

import os
from collections import Counter

from esnode.runtime._user_folders import reach
from esnode.workloads._model.program import NO_PROGRAM, PATH
from esnode.workloads._model.spec import JobSpec
from esnode.workloads.scheduler._model_choice import matches_model
from esnode.workloads.scheduler.filters import GIB
from esnode.workloads.scheduler.machine import GpuCapacity, NodeCapacity


def is_selected(spec: JobSpec, node_id: str, name: str, rack: str) -> bool:
    """Return whether `placement.nodes` and `placement.racks` allow a node."""
    is_named = not spec.nodes or name in spec.nodes or node_id in spec.nodes
    return is_named and (not spec.racks or rack in spec.racks)


def missing_hardware(spec: JobSpec, machine: NodeCapacity) -> str:
    """Return what the node lacks even when idle and healthy. Unknown values count as sufficient."""
    gpus = f"{spec.gpu_count} GPU{'' if spec.gpu_count == 1 else 's'}"
    if spec.gpu_count > len(machine.gpus):
        return f"needs {gpus} on one node, but the node has {len(machine.gpus)}"
    reasons = [reason for gpu in machine.gpus if (reason := _mismatch(spec, gpu, machine))]
    if (suitable_count := len(machine.gpus) - len(reasons)) < spec.gpu_count:
        need, _, found = reasons[0].partition(", but ")
        if suitable_count and not spec.gpu_models:  # a refusal by model lists the node's models
            found = f"the node has only {suitable_count} of them"
        return f"needs {gpus} {need}, but {found}"
    memory = machine.memory_total_bytes
    if memory is not None and spec.memory_bytes > memory:
        needed = f"{spec.memory_bytes / GIB:,.1f} GiB"
        return f"needs {needed} of memory, but the node has {memory / GIB:,.1f} GiB"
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
    if any(map(_is_absent, paths)):
        return "a path in the job's command or workdir is missing"
    return ""


def _mismatch(spec: JobSpec, gpu: GpuCapacity, machine: NodeCapacity) -> str:
    """Return why a GPU can never suit the job, as the end of a sentence about the job's GPUs.

    The result is empty if the GPU suits the job, or if the value to compare is unknown.
    """
    is_model = matches_model(spec.gpu_models, gpu.model)
    if spec.gpu_models and gpu.model and not is_model:
        counts = Counter(other.model for other in machine.gpus if other.model)
        mixed = " and ".join(f"{count} x {model}" for model, count in counts.items())
        models = mixed if len(counts) > 1 else gpu.model
        return f"of model {' or '.join(spec.gpu_models)}, but the node has {models}"
    memory = gpu.memory_total_bytes
    highest = gpu.highest_watts
    if memory is not None and memory < spec.gpu_memory_bytes:
        return f"with {spec.gpu_memory_bytes / GIB:.4g} GiB, but the node's have {memory / GIB:.4g}"
    if highest is not None and (spec.minimum_watts or 0) > highest:
        return f"with {spec.minimum_watts} W, but the node's allow {highest:.0f} W"
    return ""


def _is_absent(path: str) -> bool:
    try:
        os.stat(reach(path))
    except OSError as error:  # the job's user may see what the agent cannot, as with root_squash
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
