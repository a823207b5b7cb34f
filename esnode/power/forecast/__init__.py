"""Predicts the speed of a rack's GPUs under a budget. No I/O."""
