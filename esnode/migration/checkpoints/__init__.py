"""Checkpoints: what a job has saved, described, carried to another node and laid out there."""
