"""Archives this node's record of a job that it has sent away, once that job is over.

The record keeps the job's variables for `esnode job reclaim`, which then has nothing to start.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from esnode.federation.peers import PeerRequestFailed
from esnode.jobs.cluster.recovery.backups import JobBackup
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.model.variables import has_variables
from esnode.model.job_states import Phase

if TYPE_CHECKING:
    from esnode.jobs.model.job import Job

_MOVES_MAX = 8
"""How far a job is followed. The record of a job that has moved more often expires as usual."""


async def archive_sent_jobs(
    ownership: OwnershipMonitor, backup_of: Callable[[str], JobBackup | None]
) -> None:
    """Follow each sent job to its last node, unless this node's backup shows it as unfinished."""
    journal = ownership.work.journal
    wanted: dict[str, list[Job]] = {}
    for job in ownership.work.job_table.held(Phase.GONE):
        backup = backup_of(job.id)
        may_be_over = backup is None or not backup.is_unfinished
        if may_be_over and has_variables(job.spec) and not journal.is_to_be_archived(job):
            wanted.setdefault(job.to_node, []).append(job)

    live = {peer.node_id.hex(): peer for peer in ownership.peers.others() if peer.is_live}
    for _ in range(_MOVES_MAX):
        moved_on: dict[str, list[Job]] = {}
        for node in wanted.keys() & live.keys():
            jobs: dict[str, Job] = {job.id: job for job in wanted[node]}
            try:
                records = await ownership.ask(live[node], [job.id for job in wanted[node]])
            except PeerRequestFailed:  # asked again at the next poll
                continue
            for record in records:
                sent = jobs.get(record.job)
                if sent is None or record.epoch < sent.epoch:
                    continue
                if record.is_closed:
                    journal.archive_later([sent])
                elif record.phase == Phase.GONE:
                    moved_on.setdefault(record.to_node, []).append(sent)
        wanted = moved_on
