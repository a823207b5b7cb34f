"""Mutation testing of the modules behind the README's four guarantees: `python -m
tests.mutation`.
"""
