"""The text of the message about ended jobs."""

from esnode.agent.alerts.job_notices import latest_ends, notice_text
from esnode.jobs.model.records import Result
from tests.support.builders.job_backups import stopped


def test_a_job_that_ends_twice_before_a_message_is_named_with_its_last_result():
    failed = stopped(result=Result.FAILED, ended_unix_seconds=1.0)
    succeeded = stopped(result=Result.SUCCEEDED, ended_unix_seconds=2.0)

    assert notice_text(latest_ends([succeeded, failed]), "n1") == "train of ml succeeded on n1"
