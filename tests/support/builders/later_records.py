"""Edits a job journal as a later release would, with kinds of records that this one lacks."""

import json

from cluster.base.durable import RecordLog
from esnode.jobs.model.journal import FOLDER, KIND, NAME
from tests.support.builders.job_records import JOB, NOW


def later_record(job=JOB, epoch=1, **more):
    """Its spaces and its order of keys would not survive decoding and encoding."""
    fields = {"depth": 3, "job": job, "epoch": epoch, "at_unix_seconds": NOW, "kind": "paused"}
    return json.dumps(fields | more).encode()


def _opened(state_folder):
    (state_folder / FOLDER).mkdir(exist_ok=True)
    log = RecordLog(state_folder / FOLDER / NAME, KIND, "")
    return log, [data for data in log.load(may_lose_records=False).records if data]


def stored_records(state_folder):
    return _opened(state_folder)[1]


def append_records(state_folder, *records):
    _opened(state_folder)[0].append(records)


def upgrade_again(state_folder):
    """Stand in for the later release, for which `later_record` has no effect."""
    log, records = _opened(state_folder)
    log.replace([data for data in records if json.loads(data)["kind"] != "paused"])
