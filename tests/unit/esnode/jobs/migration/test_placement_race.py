"""A queued job may start on its own node while a better node is being reserved for it.

It then keeps running, and is not stopped for the move.
"""

from types import SimpleNamespace

from cluster.migration.effects import MigrationCancelled
from esnode.jobs.migration.outbound import OutboundMigration
from esnode.jobs.model.state import JobTable
from tests.support.builders.job_records import JOB, starting, submitted


async def test_job_that_started_during_the_reservation_keeps_running():
    work = SimpleNamespace(job_table=JobTable([submitted(), starting()]))
    source = SimpleNamespace(plan=SimpleNamespace(job=JOB))
    migration = OutboundMigration(SimpleNamespace(work=work), source, cause="placement")

    await migration._stop("a better node was found")

    assert [type(event) for event in migration._inputs] == [MigrationCancelled]
