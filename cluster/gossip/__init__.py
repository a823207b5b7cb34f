"""SWIM membership and state dissemination with signed statements. Performs no I/O.

Start with `swim`, which defines the terms and says how the other modules fit together.
"""
