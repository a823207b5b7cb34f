"""Makes a `docker run` or `podman run` job own its container.

The engine's daemon starts the container, so the supervisor sees only the client.

- `arguments` rewrites the command: a name and a label, the job's GPUs, and no detaching.
- `client` asks the engine through the job's own client, as the job's user.
- `container` finds, signals and kills the container, and confirms its end.
"""
