"""Estimates each device's demand: the limit that it needs.

`hold` has the one rule for a device's demand. `gpu_uses` and `serving_reserve` describe the work
on each GPU, and `gang_balance` evens out the clocks of a multi-node job.
"""
