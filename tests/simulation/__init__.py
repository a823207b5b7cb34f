"""Simulations on a virtual clock.

Each `*_life` module holds scenarios, and runs as its own process.
"""

import gc

# At the default threshold, garbage collection takes a tenth of those programs' time.
gc.set_threshold(20_000, 20, 20)
