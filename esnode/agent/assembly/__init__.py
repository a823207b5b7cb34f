"""Builds the agent's components and connects them. Nothing here starts a task.

`components.py` builds the components in dependency order, with the module named after each.
`controllers.py` lists their loops, and `endpoints.py` connects them to the API.
`observations.py` holds the functions through which a controller sees several components.
"""
