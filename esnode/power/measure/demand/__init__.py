"""Estimates each device's demand: the limit that it needs.

`_hold` has the one rule for a device's demand. `_gpu_uses` and `serving_reserve` describe the work
on each GPU, and `_gang_balance` evens out the clocks of a multi-node job.
"""
