"""Tests that gossip carries the mode of every controller."""

from esnode.config.load import CONTROLLER_MODES, load
from esnode.federation.status.control_modes import decode_modes, encode_modes


def test_every_controller_reaches_the_peers():
    config = load(flags={"control_mode": "observe"}, environment={}, file=None).config

    assert decode_modes(encode_modes(config)).keys() == set(CONTROLLER_MODES)
