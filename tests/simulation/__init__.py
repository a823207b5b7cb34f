"""Simulations in virtual time. The `*_life` modules run as programs."""

import gc

# At the default threshold, garbage collection takes a tenth of those programs' time.
gc.set_threshold(20_000, 20, 20)
