"""Recognizes the pods that are allocated GPUs but do no work on them.

The kubelet's list has neither labels nor a claim's `adminAccess`, so only the names can tell.
"""

import re

_MONITOR = re.compile(r"(?:.*-)?dcgm-exporter-.+|nvidia-(?:dcgm|dra-validator)-.+")
_RESERVATION_PREFIX = "gpu-reservation-"


def is_monitor(pod_name: str) -> bool:
    """Whether this is a pod of NVIDIA's GPU Operator that claims GPUs only to watch them."""
    return _MONITOR.fullmatch(pod_name) is not None


def is_reservation(pod_name: str) -> bool:
    """Whether this pod holds a GPU for the pods among which KAI Scheduler shares it."""
    return pod_name.startswith(_RESERVATION_PREFIX)
