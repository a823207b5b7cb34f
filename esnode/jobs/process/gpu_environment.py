"""The environment variables that restrict a job to its GPUs, in each runtime's own form."""

import re
from collections.abc import Sequence
from pathlib import PurePath

from esnode.jobs.model.gpu_options import UUIDS_VARIABLE
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.process.adapters import JobAllocation

_ROCM_UUID = re.compile(r"GPU-[0-9a-f]{16}")
"""NVIDIA UUIDs contain further hyphens."""
_APPTAINER_PREFIXES = ("APPTAINERENV_", "SINGULARITYENV_")
"""Variables with these prefixes reach the container even with `--cleanenv` or `--containall`."""
NO_PREALLOCATION = {"XLA_PYTHON_CLIENT_PREALLOCATE": "false", "TF_FORCE_GPU_ALLOW_GROWTH": "true"}
"""By default, JAX and TensorFlow take most of a GPU's memory at their start."""


def visible_devices(gpus: Sequence[str]) -> dict[str, str]:
    """Return the variables that select GPUs by UUID.

    AMD jobs get no `CUDA_VISIBLE_DEVICES`, because HIP also reads it and accepts only indexes.
    """
    rocm = [gpu for gpu in gpus if _ROCM_UUID.fullmatch(gpu)]
    others = [gpu for gpu in gpus if gpu not in rocm and not gpu.startswith("PCI-")]
    variables = {}
    if others or not gpus:  # an empty value hides every GPU from a job that has none
        variables["CUDA_VISIBLE_DEVICES"] = ",".join(others)
    if rocm:
        variables["ROCR_VISIBLE_DEVICES"] = ",".join(rocm)
    return variables


def gpu_environment(
    spec: JobSpec, given: JobAllocation, *, hides_other_gpus: bool = False
) -> dict[str, str]:
    """Return all of a job's GPU variables.

    Many programs read `CUDA_VISIBLE_DEVICES` as numbers, so a job gets indexes whenever they are
    reliable, unless the node prefers UUIDs. A runtime counts only the GPUs that it can open, so
    `hides_other_gpus` says whether a device cgroup denies the rest. Such indexes mean other GPUs
    outside the job, so the UUIDs have a variable of their own.
    """
    variables = visible_devices(given.gpus) | {UUIDS_VARIABLE: ",".join(given.gpus)}
    wants_indexes = not given.prefers_cuda_uuids or _needs_indexes(spec)
    if wants_indexes and (cuda := _runtime_ids(given, "nvidia")):
        variables["CUDA_VISIBLE_DEVICES"] = from_zero(cuda) if hides_other_gpus else cuda
        variables["CUDA_DEVICE_ORDER"] = "PCI_BUS_ID"
    if rocm := _runtime_ids(given, "amd") or variables.get("ROCR_VISIBLE_DEVICES"):
        is_renumbered = hides_other_gpus and not all(map(_ROCM_UUID.fullmatch, rocm.split(",")))
        variables["ROCR_VISIBLE_DEVICES"] = from_zero(rocm) if is_renumbered else rocm
        # Ray needs both variables. HIP's indexes count within ROCr's selection.
        if "HIP_VISIBLE_DEVICES" not in dict(spec.environment):
            variables["HIP_VISIBLE_DEVICES"] = from_zero(rocm)
    if level_zero := _runtime_ids(given, "intel"):
        variables["ZE_AFFINITY_MASK"] = level_zero
        variables["ZE_ENABLE_PCI_ID_DEVICE_ORDER"] = "0"  # 1 would put integrated GPUs first
        variables["ZE_FLAT_DEVICE_HIERARCHY"] = "COMPOSITE"  # the mask counts cards, not tiles
    if spec.is_gpu_shared:
        variables |= NO_PREALLOCATION
    return variables | {
        prefix + name: value for prefix in _APPTAINER_PREFIXES for name, value in variables.items()
    }


def from_zero(gpus: str) -> str:
    """Renumber a list of GPUs, as a runtime does that sees no others."""
    return ",".join(map(str, range(gpus.count(",") + 1)))


def _needs_indexes(spec: JobSpec) -> bool:
    """Whether the job asks for indexes, or is vLLM, of which 0.20 and earlier reject UUIDs."""
    is_vllm = "vllm" in (spec.engine, *(PurePath(word).name for word in spec.command[:1]))
    return is_vllm or ("CUDA_DEVICE_ORDER", "PCI_BUS_ID") in spec.environment


def _runtime_ids(allocation: JobAllocation, vendor: str) -> str:
    return ",".join(name for owner, name in allocation.runtime_ids if owner == vendor)
