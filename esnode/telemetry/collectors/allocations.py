"""GPU allocation collectors for the kubelet and HPC job mapping files.

Device names are resolved later, in `esnode.telemetry.derive.allocations`.
"""

import os
import re
from contextlib import suppress

from esnode.base.clock import unix_seconds
from esnode.drivers.files import Unreadable, list_folder, read_written_text
from esnode.drivers.pod_resources import KubeletError, parse_pod_resources
from esnode.model.readings.host import Absence
from esnode.model.readings.work import Allocation, AllocationReading
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable

JOBS_PER_GPU_MAX = 64
_JOB_WORD_MAX = 128
_DEVICE_NAME = re.compile(r"\d{1,4}(?:\.\d{1,3})?|(?:GPU|MIG)-[0-9A-Za-z-]{1,80}")
"""A mapping file's name: a GPU index (`0`), a MIG instance's (`0.1`), or a UUID."""


class KubeletCollector:
    """Reads GPU allocations from the local kubelet; never contacts the API server."""

    name = "kubelet"

    def __init__(self, path: str, *, deadline_seconds: float) -> None:
        self._path = path
        self._deadline_seconds = deadline_seconds

    def read(self) -> AllocationReading:
        """List pod resources; raise `CollectFailed` if the request fails."""
        try:
            os.stat(self._path)  # avoids importing HTTP/2 on hosts without a kubelet
            from esnode.drivers.kubelet import list_pod_resources

            answer = list_pod_resources(self._path, deadline_seconds=self._deadline_seconds)
            return AllocationReading(allocations=parse_pod_resources(answer))
        except FileNotFoundError, NotADirectoryError:
            reason = f"no {self._path}: no kubelet runs here, or its directory is not mounted"
            raise CollectUnavailable(reason) from None
        except PermissionError:
            reason = f"{self._path} permission denied: only root can query the kubelet"
            raise CollectUnavailable(reason) from None
        except KubeletError as error:
            raise CollectFailed(f"kubelet at {self._path}: {error}") from None
        except OSError as error:
            reason = error.strerror or type(error).__name__
            raise CollectFailed(f"kubelet at {self._path}: {reason}") from None


class JobFilesCollector:
    """Reads a directory in dcgm-exporter's HPC job mapping format.

    Each file is named by GPU index or UUID. Each line is a job ID, optionally followed by a UID.
    Source: dcgm-exporter, README, "How to enable HPC job mapping".
    """

    name = "job_files"

    def __init__(self, folder: str) -> None:
        self._folder = folder

    def read(self) -> AllocationReading:
        """Read all mapping files; raise `CollectFailed` if the directory cannot be listed."""
        names = list_folder(self._folder)
        if isinstance(names, Unreadable):
            raise CollectFailed(names.reason)
        allocations: list[Allocation] = []
        absent: list[Absence] = []
        ages: list[tuple[str, float]] = []
        for name in names:
            path = f"{self._folder}/{name}"
            if not _DEVICE_NAME.fullmatch(name) or not os.path.isfile(path):
                continue
            text = read_written_text(path)
            if isinstance(text, Unreadable):
                absent.append(Absence(what=f"job_files:{name}", reason=text.reason))
                continue
            with suppress(OSError):  # an epilog may have removed the file just now
                ages.append((name, max(0.0, unix_seconds() - os.path.getmtime(path))))
            jobs = dict.fromkeys(line for line in text.splitlines() if line.strip())
            allocations.extend(_read_line(name, line) for line in list(jobs)[:JOBS_PER_GPU_MAX])
            if len(jobs) > JOBS_PER_GPU_MAX:
                reason = f"{path} names {len(jobs)} jobs; {JOBS_PER_GPU_MAX} are shown"
                absent.append(Absence(what=f"job_files:{name}", reason=reason))
        return AllocationReading(
            allocations=tuple(allocations), absent=tuple(absent), file_ages_seconds=tuple(ages)
        )


def _read_line(device: str, line: str) -> Allocation:
    """Parse `JOB` or `JOB UID`."""
    words = line.split()
    if len(words) == 2 and words[1].isdigit():
        job, user = words
    else:
        job = " ".join(words)
        user = ""
    printable_job = "".join(char if char.isprintable() else "?" for char in job)[:_JOB_WORD_MAX]
    return Allocation(device=device, kind="hpc", job=printable_job, user=user)
