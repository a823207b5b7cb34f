"""The metric and label names of the exporters whose recorded GPU power esnode can read.

These are dcgm-exporter, nvidia_gpu_exporter, AMD's device-metrics-exporter and esnode itself. The
functions read a series' node, GPU and job from its labels, whichever exporter wrote them.
"""

import re
from collections.abc import Mapping, Sequence
from enum import Enum, auto

from esnode.power.recordings.matchers import Matcher

Labels = Mapping[str, str]


class Quantity(Enum):
    """What a series holds."""

    __hash__ = object.__hash__  # that of `Enum` is slow, and every reading of a log needs it

    DRAW = auto()
    HIGHEST_DRAW = auto()
    """The maximum of the period that a chart's `DRAW` summarizes."""
    LIMIT = auto()
    LOWEST_LIMIT = auto()
    HIGHEST_LIMIT = auto()
    INFO = auto()
    """Only its labels matter."""


OWN_DRAW_METRIC = "esnode_gpu_power_watts"
_AMD_DRAWS = ("gpu_package_power", "gpu_average_package_power", "gpu_power_usage")
DRAW_METRICS = (
    "DCGM_FI_DEV_POWER_USAGE",
    "DCGM_FI_DEV_BOARD_POWER_WATTS",  # DCGM 4.6 renamed its fields
    OWN_DRAW_METRIC,
    "nvidia_smi_power_draw_watts",
    *(prefix + name for name in _AMD_DRAWS for prefix in ("", "amd_")),
)
GPU_METRICS = {
    **dict.fromkeys(DRAW_METRICS, Quantity.DRAW),
    "DCGM_FI_DEV_ENFORCED_POWER_LIMIT": Quantity.LIMIT,
    "DCGM_FI_DEV_POWER_MGMT_LIMIT": Quantity.LIMIT,
    "DCGM_FI_DEV_POWER_MGMT_LIMIT_MIN": Quantity.LOWEST_LIMIT,
    "DCGM_FI_DEV_POWER_MGMT_LIMIT_MAX": Quantity.HIGHEST_LIMIT,
    "DCGM_FI_DEV_BOARD_POWER_LIMIT_ENFORCED_WATTS": Quantity.LIMIT,
    "DCGM_FI_DEV_BOARD_POWER_LIMIT_REQUESTED_WATTS": Quantity.LIMIT,
    "DCGM_FI_DEV_BOARD_POWER_LIMIT_MIN_WATTS": Quantity.LOWEST_LIMIT,
    "DCGM_FI_DEV_BOARD_POWER_LIMIT_MAX_WATTS": Quantity.HIGHEST_LIMIT,
    "esnode_gpu_power_limit_watts": Quantity.LIMIT,
    "esnode_gpu_power_limit_min_watts": Quantity.LOWEST_LIMIT,
    "esnode_gpu_power_limit_max_watts": Quantity.HIGHEST_LIMIT,
    "esnode_gpu_info": Quantity.INFO,
    "esnode_gpu_job_info": Quantity.INFO,
    "nvidia_smi_enforced_power_limit_watts": Quantity.LIMIT,
    "nvidia_smi_power_limit_watts": Quantity.LIMIT,
    "nvidia_smi_power_min_limit_watts": Quantity.LOWEST_LIMIT,
    "nvidia_smi_power_max_limit_watts": Quantity.HIGHEST_LIMIT,
    "nvidia_smi_gpu_info": Quantity.INFO,
}
# Selectors for the draw of a whole node. Each inner tuple is one selector.
NODE_POWER_METRICS = (
    (Matcher("__name__", "=", "ipmi_dcmi_power_consumption_watts"),),
    (
        Matcher("__name__", "=", "node_hwmon_power_average_watt"),
        Matcher("chip", "=~", "(?i).*acpi000d.*"),  # the ACPI power meter
    ),
    (Matcher("__name__", "=", "esnode_node_power_watts"), Matcher("source", "!=", "model")),
)

NODE_LABELS = (
    "kubernetes_node", "node", "nodename", "Hostname", "hostname", "host", "instance",
)  # fmt: skip
"""In order of preference. Under Kubernetes, `Hostname` may be the exporter's pod."""
_UUID_LABELS = ("UUID", "uuid", "gpu_uuid")
_INDEX_LABELS = ("gpu", "index", "gpu_id")
_MODEL_LABELS = ("modelName", "card_model")
KNOWN_LABELS = frozenset(
    {
        *NODE_LABELS,
        *_UUID_LABELS,
        *_INDEX_LABELS,
        *_MODEL_LABELS,
        "gpu_partition_id",
        "GPU_I_ID",
        "hpc_job",
        "job_id",
        "pod",
        "namespace",
        "exported_pod",
        "exported_namespace",
    }
)


def host_of(address: str) -> str:
    """Remove the port from a host name or address."""
    has_port = address.count(":") == 1 or "]:" in address
    return (address.rpartition(":")[0] if has_port else address).strip("[]")


def short_names(labels: Labels, node_labels: Sequence[str] = NODE_LABELS) -> set[str]:
    """Return every name that the labels give their node, without port and domain."""
    hosts = (host_of(labels[key]).lower() for key in node_labels if labels.get(key))
    return {host if host.replace(".", "").isdigit() else host.partition(".")[0] for host in hosts}


def node_of(labels: Labels, node_labels: Sequence[str]) -> str:
    """Return the node's name; empty if no label has it."""
    return host_of(_first(labels, node_labels))


def uuid_of(labels: Labels) -> str:
    """Return the GPU's UUID in one spelling; empty if no label has it."""
    return _first(labels, _UUID_LABELS).lower().removeprefix("gpu-")


def index_of(labels: Labels) -> str:
    """Return the GPU's position in its node; empty if no label has it."""
    return _first(labels, _INDEX_LABELS)


def model_of(labels: Labels) -> str:
    """Return the GPU's model; empty if no label has it."""
    is_gpu_info = labels.get("__name__", "").endswith("gpu_info")
    return _first(labels, (*_MODEL_LABELS, "name") if is_gpu_info else _MODEL_LABELS)


def is_secondary_partition(labels: Labels) -> bool:
    """Whether this is an AMD partition other than the first, which reports for the package."""
    partition = labels.get("gpu_partition_id", "")
    return partition.isdigit() and int(partition) > 0


def job_of(labels: Labels) -> str:
    """Return a key that the GPUs of one job share; empty for an idle or unlabelled GPU."""
    if labels.get("GPU_I_ID") or labels.get("kind") == "systemd":
        return ""  # MIG instances and the processes of a unit do unrelated work
    if job := _first(labels, ("hpc_job", "job_id")):
        return job
    # Prometheus renames the workload's label if the target has one of the same name.
    prefix = "exported_" if labels.get("exported_pod") else ""
    pod = labels.get(f"{prefix}pod", "")
    is_workload = pod and (prefix or not re.search("exporter|esnode", pod))
    return f"{labels.get(f'{prefix}namespace', '')}/{pod}" if is_workload else ""


def _first(labels: Labels, keys: Sequence[str]) -> str:
    return next((labels[key] for key in keys if labels.get(key)), "")
