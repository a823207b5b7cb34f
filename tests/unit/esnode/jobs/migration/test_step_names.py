"""When a job that has never run is sent to another node, the messages say "placed", and not
"migrated".
"""

from esnode.jobs.migration.step_names import step_text


def test_queued_job_that_is_sent_to_a_node_is_placed_not_migrated():
    assert [step_text("released", cause) for cause in ("placement", "drain")] == [
        "placed",
        "migrated",
    ]
