"""The training hook, and the files through which the agent talks to it.

`esnode_hook` is copied out of this package and runs inside the user's Python. The other modules
run in esnode. This file imports nothing, because every job's supervisor loads it.
"""
