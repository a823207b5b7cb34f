"""A `libnvidia-ml.so.1` of our own, for tests that start real processes.

It answers from a text file that a test changes while they run. `library.py` is the side that tests
use, `h100.txt` shows the names of the values, and `state.h` says how the file is read.
"""
