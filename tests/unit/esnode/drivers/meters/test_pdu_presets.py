"""esnode has presets with the SNMP OIDs of common PDUs.

Each must read all of its vendor's product lines.
"""

import pytest

from esnode.drivers.meters.presets import PRESETS

VERTIV_AVAILABLE, VERTIV_TOTAL, VERTIV_PHASE = (
    f"21239.5.2.3.{column}" for column in ("1.1.5", "1.1.9", "2.1.12")
)


def readings(preset, columns):
    """Return the readings of the first of a preset's SNMP tables that has a value, as the real
    client does.
    """

    def walk(column):
        return {str(index): value for index, value in enumerate(columns.get(column, ()), start=1)}

    tables = (list(table(walk).values()) for table in PRESETS[preset])
    return next((rows for rows in tables if set(rows) - {None}), None)


@pytest.mark.parametrize(
    ("preset", "columns", "watts"),
    [
        ("apc", {"318.1.1.30.2.1.1.7": [1460], "318.1.1.30.4.2.1.6": [1460]}, [1460]),
        ("apc", {"318.1.1.30.2.1.1.7": [-1], "318.1.1.30.4.2.1.6": [1, 2, 3]}, [1, 2, 3]),
        ("apc", {"318.1.1.32.2.4.1.4": [4583, 900], "318.1.1.32.3.4.1.7": [1]}, [4583, 900]),
        ("raritan", {"13742.4.1.3.1.3": [800]}, [800]),
        ("eaton", {"534.7.1.2.1.1.5": [800]}, [800]),
        ("vertiv", {f"21239.2.25.1.{n}": [n] for n in (10, 18, 26)}, [10, 18, 26]),
        ("vertiv", {VERTIV_AVAILABLE: [1, 0, 2], VERTIV_TOTAL: [900, 0, 5]}, [900, None, None]),
        ("vertiv", {VERTIV_AVAILABLE: [0], VERTIV_TOTAL: [0], VERTIV_PHASE: [0, 0, 0]}, None),
    ],
)
def test_preset_reads_each_product_line_once(preset, columns, watts):
    assert readings(preset, columns) == watts
