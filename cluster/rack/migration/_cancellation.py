"""The cancellation of a removed node's job is a reclaim that no node can take.

Agents of every release therefore give the job up, should its node ever return.
"""

from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.rack.migration.commands import Reclaim

NO_NODE = NodeId(bytes(KEY_ID_BYTES))


def is_cancellation(command: Reclaim | None) -> bool:
    """Whether a job's reclaim, if it has one, ends the job."""
    return command is not None and command.to_node == NO_NODE
