"""esnode scores each node to decide where a job should run.

Tests the text that explains such a score.
"""

import pytest

from esnode.cli.jobs.placement_table import options_text, term_value


@pytest.mark.parametrize(
    ("term", "raw", "unit", "shown"),
    [
        pytest.param("free watts", 1410.4, "W", "1,410 W", id="thousands"),
        pytest.param("free watts", 999.7, "W", "1,000 W", id="rounded-up-to-thousands"),
        pytest.param("work per watt", 1.4321, "H100/kW", "1.43 H100-equivalents/kW", id="small"),
        pytest.param("stranded", -1.0, "GPUs", "1 GPU fewer", id="fewer-left-alone"),
        pytest.param("stranded", 2.0, "GPUs", "2 GPUs", id="left-alone"),
        pytest.param("free watts", -250.0, "W", "-250 W", id="others-give-way"),
        pytest.param("flaps", 0.0, "", "0", id="without-a-unit"),
        pytest.param("thermal margin", None, "C", "-", id="unknown"),
    ],
)
def test_score_term_is_formatted_with_its_unit(
    term: str, raw: float | None, unit: str, shown: str
) -> None:
    assert term_value({"term": term, "raw": raw, "unit": unit}) == shown


def test_migration_preview_says_what_the_job_would_lose() -> None:
    text = options_text({"why_not": "", "effect": "it starts over", "options": []})

    assert text.splitlines()[0] == "effect on the job: it starts over"
