"""The setting `ignore_conditions`, with which an operator overrules a diagnosis.

An *entry* is ``KIND``, for the whole node, or ``KIND:PART``, for one GPU, fan, port or other part.
`kinds` says which kinds can be ignored, and `entries` decides what the entries cover.
`drained_gpus` says which faults of a drained GPU are notices without an entry.
"""
