"""Starts, checkpoints and stops a job's processes.

`runner` drives one attempt through the interface in `adapters`, which `local` implements:

- Start: `launch` writes the command and environment for the supervisor; `cgroups` limits them.
- Checkpoint: `checkpointing` requests a save from `training_hook` or `signal_handlers`.
- Stop: `draining` waits for a model server's requests; `leftovers` confirms the exit.
- `containers` does the same for the container of a `docker run` or `podman run` job.
- Logs: `output`.
"""
