"""Tests the calculation of a rack's draw over a whole recording."""

from esnode.power.forecast.model import MeterLine
from esnode.power.forecast.track import NodeTracks, Track, rack_draw


def test_node_without_a_record_counts_at_its_present_draw_or_as_average():
    meter = Track()
    meter.add(0, 1000)
    meter.add(15_000, 3000)
    unread = NodeTracks([Track()], [[Track()]], MeterLine(0, 1))
    nodes = {
        "recorded": unread._replace(meters=[meter]),
        "present": unread._replace(present_watts=300),
        "unread": unread,
    }

    draw = rack_draw(nodes)

    assert list(draw.watts) == [1000 + 300 + 2000, 3000 + 300 + 2000]
    assert draw.coverage == {"recorded": 1, "present": 0, "unread": 0}
