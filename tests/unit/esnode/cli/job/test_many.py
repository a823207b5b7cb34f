"""A change to many jobs shows its progress."""

import pytest

from esnode.cli.job import _many


@pytest.mark.parametrize(
    ("job_count", "lines"), [(3, []), (12, ["7 of 12 jobs left", "2 of 12 jobs left"])]
)
def test_only_a_long_change_reports_progress(monkeypatch, capsys, job_count, lines):
    changed = []
    monkeypatch.setattr(_many, "monotonic_seconds", lambda: len(changed))  # a second for each job

    changed.extend(_many._with_progress(range(job_count)))

    printed = capsys.readouterr()
    assert changed == list(range(job_count))
    assert (printed.out, printed.err.splitlines()) == ("", lines)
