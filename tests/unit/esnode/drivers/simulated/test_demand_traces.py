"""Reading demand traces."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.inputs.errors import BadDocument
from esnode.drivers.simulated.demand_traces import (
    DemandTrace,
    TraceColumn,
    read_demand_trace,
    write_demand_trace,
)

HEADER = "seconds,n1:0:a,n1:1:a\n"


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    return tmp_path_factory.mktemp("traces") / "demand.csv"


@given(st.lists(st.tuples(st.floats(0, 10_000), st.floats(0, 10_000)), min_size=2, max_size=6))
def test_written_trace_reads_back(file, rows):
    columns = (TraceColumn("n,1", 0, 'a "job"'), TraceColumn("n2", 7, "b"))
    seconds = tuple(step / 10 for step in range(len(rows)))
    trace = DemandTrace(columns=columns, seconds=seconds, rows=tuple(rows))

    write_demand_trace(file, trace, rows)

    assert read_demand_trace(file) == trace


@given(st.text(alphabet='0123456789.,;:\n"-enaif ', max_size=40))
def test_any_text_is_read_or_refused(file, text):
    file.write_text(HEADER + text)
    try:
        trace = read_demand_trace(file)
    except BadDocument:
        return
    assert trace.step_seconds > 0
    assert all(0 <= watts <= 10_000 for row in trace.rows for watts in row)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("time,n1:0:a\n0,1\n1,1\n", "line 1: the header must be `seconds`"),
        ("seconds,gpu0\n0,1\n1,1\n", "'gpu0' is not NODE:GPU:JOB"),
        ("seconds,n1:0:a,n1:0:b\n0,1,1\n1,1,1\n", "names a GPU twice"),
        (HEADER + "0,1,1\n1,,1\n", "line 3: '' in column n1:0:a is not a number"),
        (HEADER + "0,1,1\n1,nan,1\n", "'nan' in column n1:0:a"),
        (HEADER + "0,1,1\n1,1\n", "line 3: has 2 columns"),
        (HEADER + "0,1,1\n1,1,1\n5,1,1\n", "line 4: 5 s follows 1 s"),
        (HEADER + "0,1,1\n", "at least two rows"),
    ],
)
def test_bad_trace_names_its_fault(file, text, message):
    file.write_text(text)

    with pytest.raises(BadDocument, match=message):
        read_demand_trace(file)
