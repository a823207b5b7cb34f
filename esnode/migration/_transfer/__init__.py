"""Transfers one job to another node.

- Source: `outbound_manager` starts a migration, `outbound` drives it, and `checkpoint_sender`
  offers the job's files.
- Destination: `inbound` serves the requests, `admission` accepts or refuses the job, and
  `checkpoint_receiver` fetches the files.
- Both: `preflight` finds refusals while the job still runs, and proves shared storage through
  `shared_directory` and `storage_probe`. `ownership` persists each step in the job journal.

A replicated model server is replaced instead of transferred: see `replacement`.
"""
