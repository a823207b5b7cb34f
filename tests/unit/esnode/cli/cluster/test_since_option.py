"""`cluster events --since` does not mistake a date or a Unix time for an event ID."""

import pytest
from click.testing import CliRunner

from esnode.cli.cluster.events import events


@pytest.mark.parametrize("since", ["20261226", "1798243200", "1798243200000"])
def test_date_or_unix_time_is_not_read_as_an_event_id(since):
    result = CliRunner().invoke(events, ["--since", since])
    assert (result.exit_code, "not an event id" in result.output) == (2, True)
