"""The escrow ledger of a power domain, whose total shares can never grow.

Start with `ledger`, which has the state machine and the proof sketch.
"""
