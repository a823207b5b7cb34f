"""Job migration by transfer of a durable ownership token: a job never runs twice or is lost.

The `source` reserves room on the `destination`, stops the job, and stages its checkpoint. It then
persists and sends a signed token (`ownership`), which raises the job's epoch. The destination
persists that it accepts or declines the token before it replies. `policy` decides when a job should
move, and `commands` has the operator's drains and reclaims.
"""
