"""External meters: polling, the rack total and PUE."""
