"""Recognizes the pods that are allocated GPUs but do no work on them.

The kubelet's list has neither labels nor a claim's `adminAccess`, so only the names can tell.
"""

import re

_POD_SUFFIX = "[bcdfghjklmnpqrstvwxz2456789]{5}"
"""What Kubernetes appends to the name of a DaemonSet."""
_MONITOR = re.compile(
    rf"(?:.*-)?dcgm-exporter-.+|nvidia-dra-validator-.+|nvidia-dcgm(?:-dra)?-{_POD_SUFFIX}"
)
"""DCGM's own pod must match exactly: a Job such as nvidia-dcgm-diag does work on its GPUs."""
_RESERVATION_PREFIX = "gpu-reservation-"


def is_monitor(pod_name: str) -> bool:
    """Whether this is a pod of NVIDIA's GPU Operator that claims GPUs only to watch them."""
    return _MONITOR.fullmatch(pod_name) is not None


def is_reservation(pod_name: str) -> bool:
    """Whether this pod holds a GPU for the pods among which KAI Scheduler shares it."""
    return pod_name.startswith(_RESERVATION_PREFIX)
