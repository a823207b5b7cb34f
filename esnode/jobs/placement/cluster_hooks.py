"""The callbacks from the local job services to the cluster's, which are built later."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

from cluster.base.structs import dataclass
from cluster.migration.queue_rules import UserLimits
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.rules.patience import NodeSpeed
from esnode.jobs.placement.rules.queue_report import Group


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterHooks:
    """Attached once, before anything runs. No hook has a default, so none can be forgotten."""

    excluded_gpus: Callable[[], Mapping[str, str]]
    why_held_back: Callable[[], Mapping[JobId, str]]
    speed_elsewhere: Callable[[JobId], NodeSpeed]
    wait_reason: Callable[[Job, str], str]
    restore_checkpoint: Callable[[Job], Awaitable[None]]
    wait_for_backup: Callable[[Job], Awaitable[None]]
    confirm_stop: Callable[[Job], Awaitable[bool]]
    backup_of: Callable[[Job], tuple[str, str]]
    wait_for_queue: Callable[[], Awaitable[None]]
    limits_of: Callable[[Owner], UserLimits]
    is_migrating: Callable[[Job], bool]
    peers_job_with_checkpoint: Callable[[JobSpec, Owner], Awaitable[str]]
    peer_groups: Callable[[], Awaitable[Sequence[Group]]]
    first_unknown_job: Callable[[Sequence[str]], Awaitable[str]]
