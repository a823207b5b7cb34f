"""Recovers the jobs of a dead node.

`backup_sender` gives a record of each job to a peer's `backup_store`. `recovery` plans where those
jobs resume, and `reclaim` transfers their ownership on an operator's command.
"""
