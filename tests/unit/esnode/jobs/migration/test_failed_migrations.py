"""Automatic migrations that keep failing are paused, and then given up."""

from esnode.jobs.migration.failures import FailedMigrations
from tests.support.builders.job_backups import HOLDER, JOB, OTHER

DAY_SECONDS = 86400


def test_a_job_is_stopped_for_at_most_five_failed_migrations():
    failures = FailedMigrations()
    stops = []
    for now in range(0, DAY_SECONDS, 15):
        if not failures.why_paused(JOB, now):
            stops.append(now // 60)
            failures.add(JOB, HOLDER, "no space", now, is_costly=True)

    assert stops == [0, 1, 6, 31, 91]
    assert failures.why_paused(JOB, DAY_SECONDS) == (
        "5 migrations have failed (the last: no space); only `esnode job migrate` tries again"
    )


def test_a_node_that_keeps_refusing_is_asked_every_five_minutes():
    failures = FailedMigrations()
    offers = []
    for now in range(0, 900, 15):
        if not failures.why_avoided(JOB, HOLDER, now):
            offers.append(now)
            failures.add(JOB, HOLDER, "no such user", now, is_costly=False)

    assert offers == [0, 15, 30, 45, 60, 120, 420, 720]
    assert "refused the job 8 times (no such user)" in failures.why_avoided(JOB, HOLDER, 900)
    assert not failures.why_avoided(JOB, OTHER, 900)
    assert not failures.why_paused(JOB, 900)
    failures.keep_only(())
    assert not failures.why_avoided(JOB, HOLDER, 900)


def test_failures_are_kept_only_while_the_job_is_here():
    failures = FailedMigrations()
    failures.add(JOB, HOLDER, "no space", 0, is_costly=True)
    failures.add(JOB, HOLDER, "busy", 0, is_costly=False)
    assert not failures.why_avoided(JOB, HOLDER, 0)

    for jobs in ({JOB}, set()):
        failures.keep_only(jobs)
        assert failures.has_refused(JOB, HOLDER) == bool(jobs)
        assert bool(failures.why_paused(JOB, 0)) == bool(jobs)
