"""Changes the queue's order and the users' limits, by a record in the operator log."""

from cluster.identity.operator_records import OpaqueCommand
from cluster.migration.queue_rules import KIND, QueueChange, encode_queue_change
from esnode.sdk.base.plan import RecordPlan


def plan_queue_change(change: QueueChange) -> RecordPlan:
    """Plan a change of the queue's settings."""
    return RecordPlan(
        steps=("change the queue's settings",),
        statement=OpaqueCommand(kind=KIND, body=encode_queue_change(change)),
    )
