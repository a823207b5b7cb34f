"""If a RAID array or a systemd unit is in a state that esnode does not know, it is still shown."""

import pytest

from esnode.telemetry.collectors.raid import parse_arrays
from esnode.telemetry.collectors.systemd import parse_units


@pytest.mark.parametrize("state", ["broken", "suspended"])
def test_an_array_keeps_its_state_and_failed_disks(state):
    (array,) = parse_arrays(
        f"md7 : {state} (read-only) raid5 sdc[3](W)(F) sdb[1](F) sda[0]\n"
        "      1000 blocks super 1.2 level 5, 512k chunk, algorithm 2 [3/1] [U__]\n"
        "      \tresync=PENDING\n"
    )
    assert (array.state, array.disks_required) == (state, 3)
    assert (array.disks_failed, array.disks_active) == (2, 1)


def test_arrays_without_members_or_redundancy():
    empty, striped = parse_arrays(
        "md1 : inactive super non-persistent\n       \n"
        "md2 : broken raid0 sdb[1](F) sda[0]\n      1000 blocks super 1.2 512k chunks\n"
    )
    assert (empty.state, striped.disks_active, striped.disks_required) == ("inactive", 1, 2)


def test_a_new_unit_state_is_counted():
    units = parse_units("a.service loaded refreshing refresh-extensions A\n")
    assert dict(units.states)["refreshing"] == 1
