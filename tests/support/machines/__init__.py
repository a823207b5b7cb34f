"""Test machines, either recorded from real hardware or generated from such recordings.

The package also checks that an agent shows the values that each machine's driver reports.
"""
