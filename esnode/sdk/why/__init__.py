"""Gathers what `esnode why` reports. Each module reads one topic, and `explanation` joins them.

A *decision* is an automatic action that a controller takes or proposes. An *incident* is a slowdown
that root-cause analysis has explained.
"""
