"""Ends a job while its disk is full. A test runs this in a private mount namespace."""

import sys
from pathlib import Path

from tests.support.harness.jobs.job_processes import bench, is_alive, pause


def main(folder: Path) -> None:
    with bench(folder / "jobs", "none") as place:
        job = place.bash("while [ ! -e go ]; do sleep 0.05; done; exit 7")
        supervisor = place.supervisor_pid(job)
        # Remove the reserved file, as if the disk had had no room for it.
        place.path(job, ".state.exit").unlink()
        filler = folder / "filler"
        with filler.open("wb", buffering=0) as file:
            while True:
                try:
                    file.write(b"x" * 4096)
                except OSError:
                    break
        (folder / "jobs" / job.id / "work" / "go").symlink_to("anything")
        place.path(job, "work/anything").touch()
        pause(2.5)
        seen = place.look(job)
        assert not seen.is_ended, "its end cannot be on disk"
        print(seen.error.replace(job.id, "{}"))
        print("alive" if is_alive(supervisor) else "gone")
        place.adapter.kill(job)  # spares the supervisor, which only waits for disk space
        filler.unlink()
        seen = place.wait_for_end(job)
        print(seen.exit_code, seen.end)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
