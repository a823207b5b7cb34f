"""Initial placement never stops a job that has started in the meantime."""

from types import SimpleNamespace

from cluster.rack.migration.effects import Dropped
from esnode.migration.outbound import Trip
from esnode.workloads.state import Book
from tests.support.builders.job_records import JOB, starting, submitted


async def test_a_job_that_started_during_the_reservation_keeps_running():
    work = SimpleNamespace(book=Book([submitted(), starting()]))
    source = SimpleNamespace(plan=SimpleNamespace(job=JOB))
    migration = Trip(SimpleNamespace(work=work), source, cause="placement")

    await migration._stop("a better node was found")

    assert [type(event) for event in migration._inputs] == [Dropped]
