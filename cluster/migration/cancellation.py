"""Cancels a removed node's job with a reclaim whose new owner does not exist.

Agents of every release understand a reclaim, so the node gives the job up if it ever returns.
"""

from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.migration.commands import Reclaim

NO_NODE = NodeId(bytes(KEY_ID_BYTES))


def is_cancellation(command: Reclaim | None) -> bool:
    """Whether a job's reclaim, if it has one, ends the job."""
    return command is not None and command.to_node == NO_NODE
