"""Keeps the names of users and jobs from the callers who may not see them.

`audience` decides who may. `middleware` applies that to every response, with the rules of
`documents` for JSON and of `series` for metrics. The routes themselves always include the names.
"""
