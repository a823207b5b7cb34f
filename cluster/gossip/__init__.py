"""SWIM membership and state dissemination with signed statements. Performs no I/O."""
