"""Describes a node that lists no GPU. An unread driver does not prove that the node has none."""

from esnode.model.documents.status import NodeStatus
from esnode.model.readings.sample import UNREAD_STATES


def why_gpus_are_unknown(status: NodeStatus) -> str | None:
    """Return why a status lists no GPU although the node may have some, or None."""
    if status["gpus"]:
        return None
    for source in status["sources"]:
        if source["collector"] == "gpu" and source["state"] in UNREAD_STATES:
            is_starting = source["state"] == "pending"
            return "the driver is still starting" if is_starting else "the driver cannot be read"
    driver = status.get("gpu_driver")
    return "no GPU answers" if driver and driver.get("lost") else None


def no_gpus_text(status: NodeStatus) -> str:
    """Return the sentence that replaces an empty list of a node's GPUs."""
    reason = why_gpus_are_unknown(status)
    return f"The GPUs are unknown: {reason}." if reason else "No GPUs detected."
