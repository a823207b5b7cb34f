"""The types that all other packages share. No I/O.

`readings` are what collectors return, `documents` what the agent serves, and `routes` where it
serves them.
"""
