"""On disk, the newer fields of a job's spec are stored as environment variables, for older agents.

Each field must be read back unchanged, or a restart would reset it.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.model.spec import KEYS
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.state import decode_stored_spec, encode_stored_spec

EXAMPLES = {
    "JOB_CHECKPOINT_PATH_FOR_ESNODE": "/out/run 1",
    "JOB_INSTRUMENT_FOR_ESNODE": "true",
    "JOB_TIME_LIMIT_FOR_ESNODE": "90m",
    "JOB_POWER_LIMIT_FOR_ESNODE": "300",
    "JOB_POWER_RESERVE_FOR_ESNODE": "400",
    "JOB_RESUME_ARGS_FOR_ESNODE": "--resume 'a b'",
    "JOB_NOTIFY_FOR_ESNODE": "true",
    "JOB_ACCOUNT_FOR_ESNODE": "domain users",
    "JOB_INTERACTIVE_FOR_ESNODE": "true",
    "JOB_AFTER_FOR_ESNODE": "01aaaaaaaaaaaaaaaaaaaaaaaa,01bbbbbbbbbbbbbbbbbbbbbbbb",
    "JOB_AFTER_ANY_FOR_ESNODE": "01aaaaaaaaaaaaaaaaaaaaaaaa",
    "JOB_AT_MOST_FOR_ESNODE": "3",
    "JOB_SHARED_FOR_ESNODE": "true",
    "JOB_LOG_COPY_FOR_ESNODE": "/logs/%j.out",
}
STORED = {key.stored_as: key for key in KEYS.values() if key.stored_as}


@pytest.mark.parametrize("variable", STORED)
def test_field_survives_the_journal(variable):
    assert variable in EXAMPLES, "add a value other than the default"
    key = STORED[variable]
    document = {
        "name": "a",
        "command": ["true"],
        "devices": {"gpu": 1, "gpu_memory": "6GB"},
        "workdir": "/data",
    }
    if key.attribute != "is_interactive":
        document["checkpoint"] = {"class": "app"}
    value = key.parse(EXAMPLES[variable])
    spec = replace(spec_of(document), **{key.attribute: value})

    stored = encode_stored_spec(spec)

    assert variable in stored
    assert decode_stored_spec(stored) == spec
