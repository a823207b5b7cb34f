"""A stand-in `libnvidia-ml.so.1`, for tests that start real processes.

It takes its values from a text file, which a test can change while those processes run. Tests use
`library.py`. `h100.txt` shows the names of the values, and `state.h` the file's format.
"""
