"""What the local job services ask the cluster's, which are built from them and so come later."""

from collections.abc import Awaitable, Callable, Mapping

from cluster.base.structs import dataclass
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job
from esnode.workloads.scheduler.patience import NodeSpeed


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterHooks:
    """Attached once, before anything runs. No hook has a default, so none can be forgotten."""

    excluded_gpus: Callable[[], Mapping[str, str]]
    why_held_back: Callable[[], Mapping[JobId, str]]
    speed_elsewhere: Callable[[JobId], NodeSpeed]
    power_shortfall: Callable[[], tuple[int, int] | None]
    wait_reason: Callable[[Job, str], str]
    restore_checkpoint: Callable[[Job], Awaitable[None]]
    wait_for_backup: Callable[[Job], Awaitable[None]]
    backup_of: Callable[[Job], tuple[str, str]]
