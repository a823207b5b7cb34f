"""Identifies the configured sources of a node's own draw, to notice when one is changed."""

import zlib

from esnode.config import Config


def node_meter_settings(config: Config) -> frozenset[str]:
    """Return one text for each enabled source. The text changes if the source is replaced."""
    sources = set()
    if config.enable_power:
        sources.add("hwmon")
    if config.enable_ipmi:
        sources.add(f"bmc {config.ipmi_power_sensor or ''}".rstrip())
    if config.drivers:
        from esnode.config.meters import parse_meters

        meters, _ = parse_meters(config.drivers)
        for meter in meters:
            if meter.role == "node" and meter.is_enabled:
                # The points include the scale, whose correction also replaces the meter.
                points = zlib.crc32(repr(meter.options.points).encode())
                sources.add(f"meter {meter.fingerprint} {points}")
    return frozenset(sources)
