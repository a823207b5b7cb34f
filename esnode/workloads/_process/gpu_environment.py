"""The environment variables that restrict a job to its GPUs, in each runtime's own form."""

import re
from collections.abc import Sequence
from pathlib import PurePath

from esnode.workloads._model.spec import JobSpec
from esnode.workloads._process.adapters import JobAllocation

_ROCM_UUID = re.compile(r"GPU-[0-9a-f]{16}")
"""NVIDIA UUIDs contain further hyphens."""
_PCI_ORDER = ("CUDA_DEVICE_ORDER", "PCI_BUS_ID")


def visible_devices(gpus: Sequence[str]) -> dict[str, str]:
    """Return the variables that select GPUs by UUID.

    AMD jobs get no `CUDA_VISIBLE_DEVICES`, because HIP also reads it and accepts only indexes.
    """
    rocm = [gpu for gpu in gpus if _ROCM_UUID.fullmatch(gpu)]
    others = [gpu for gpu in gpus if gpu not in rocm and not gpu.startswith("PCI-")]
    shown = {"ROCR_VISIBLE_DEVICES": ",".join(rocm)} if rocm else {}
    return shown if gpus and not others else {"CUDA_VISIBLE_DEVICES": ",".join(others), **shown}


def gpu_environment(spec: JobSpec, given: JobAllocation) -> dict[str, str]:
    """Return all of a job's GPU variables."""
    variables = visible_devices(given.gpus)
    if _wants_indexes(spec) and (cuda := _runtime_ids(given, "nvidia")):
        variables.update([("CUDA_VISIBLE_DEVICES", cuda), _PCI_ORDER])
    if rocm := _runtime_ids(given, "amd") or variables.get("ROCR_VISIBLE_DEVICES"):
        variables["ROCR_VISIBLE_DEVICES"] = rocm
        # Ray needs both variables. HIP's indexes count within ROCr's selection.
        if "HIP_VISIBLE_DEVICES" not in dict(spec.environment):
            variables["HIP_VISIBLE_DEVICES"] = ",".join(map(str, range(rocm.count(",") + 1)))
    if level_zero := _runtime_ids(given, "intel"):
        variables["ZE_AFFINITY_MASK"] = level_zero
        variables["ZE_ENABLE_PCI_ID_DEVICE_ORDER"] = "0"  # 1 would put integrated GPUs first
        variables["ZE_FLAT_DEVICE_HIERARCHY"] = "COMPOSITE"  # the mask counts cards, not tiles
    return variables


def _wants_indexes(spec: JobSpec) -> bool:
    """Whether the job asks for indexes, or is vLLM, of which 0.20 and earlier reject UUIDs."""
    is_vllm = "vllm" in (spec.engine, *(PurePath(word).name for word in spec.command[:1]))
    return is_vllm or _PCI_ORDER in spec.environment


def _runtime_ids(allocation: JobAllocation, vendor: str) -> str:
    return ",".join(name for owner, name in allocation.runtime_ids if owner == vendor)
