"""Derive rates and totals from raw readings. No I/O; the caller passes `now`.

Each deriver holds its previous sample and running totals, and updates them in `derive`.
"""
