"""Benchmarks of the agent against node_exporter. They print a table and assert nothing.

Run `python -m tests.benchmarks`, with `--quick` for shorter loops or `--only NAME` for one part.
Everything runs on loopback. Both programs are measured alternately, and the table shows medians.
"""
