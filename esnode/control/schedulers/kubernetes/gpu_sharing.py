"""Interprets KAI Scheduler's GPU sharing. No I/O.

A user's pod asks for a part of a GPU in an annotation, and requests no GPU. A reservation pod
requests the whole GPU on behalf of all pods that share it.
"""

from collections import Counter

from esnode.control.schedulers.kubernetes.client import Object
from esnode.control.schedulers.kubernetes.objects import controller_of, gpu_requests
from esnode.control.schedulers.kubernetes.pods import uses_gpus
from esnode.model.readings.helper_pods import is_reservation

_SHARE_ANNOTATIONS = ("gpu-fraction", "gpu-memory")


def is_reservation_pod(pod: Object) -> bool:
    """Whether the pod only holds a GPU for other pods."""
    return is_reservation(pod["metadata"]["name"]) and not controller_of(pod)


def asks_for_gpus(pod: Object) -> bool:
    """Whether the pod asks for GPUs, or for a part of one."""
    return uses_gpus(pod) or _asks_for_share(pod)


def gpus_for_replacement(pod: Object) -> Counter[str]:
    """Return the free GPUs that another node needs. Free parts of a GPU cannot be counted."""
    return Counter({"nvidia.com/gpu": 1}) if _asks_for_share(pod) else gpu_requests([pod])


def _asks_for_share(pod: Object) -> bool:
    annotations = pod["metadata"].get("annotations", {})
    return not uses_gpus(pod) and any(key in annotations for key in _SHARE_ANNOTATIONS)
