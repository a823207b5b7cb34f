"""What a job is, and how it is stored.

`spec` declares the job fields, and `spec_parser` reads them. Every change to a job is one of the
`records`, which `journal` persists and `state` applies to a `job`. `outcome` decides what follows
an exit, and `retention` expires finished jobs.
"""
