"""Hardware drivers: read sensors and set power limits, in normalized units."""
