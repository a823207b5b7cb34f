"""The minute history: one sample a minute of the few series that the web view charts.

It is always on, unlike the full metrics history, and small enough to query a week at once.
"""
