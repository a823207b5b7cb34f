"""Builds specs with the fields that releases up to 0.13.0 stored as variables."""

from cluster.base.structs import replace
from esnode.jobs.model.field_variables import FIELD_VARIABLES
from esnode.jobs.model.spec import KEYS
from esnode.jobs.model.spec_parser import spec_of

AS_0_12_0_STORED = {
    "JOB_CHECKPOINT_PATH_FOR_ESNODE": "/out/run 1",
    "JOB_INSTRUMENT_FOR_ESNODE": "True",
    "JOB_TIME_LIMIT_FOR_ESNODE": "5400s",
    "JOB_POWER_LIMIT_FOR_ESNODE": "300W",
    "JOB_POWER_RESERVE_FOR_ESNODE": "400",
    "JOB_RESUME_ARGS_FOR_ESNODE": "--resume 'a b'",
    "JOB_NOTIFY_FOR_ESNODE": "True",
    "JOB_ACCOUNT_FOR_ESNODE": "domain users",
    "JOB_INTERACTIVE_FOR_ESNODE": "True",
    "JOB_AFTER_FOR_ESNODE": "01aaaaaaaaaaaaaaaaaaaaaaaa,01bbbbbbbbbbbbbbbbbbbbbbbb",
    "JOB_AFTER_ANY_FOR_ESNODE": "01aaaaaaaaaaaaaaaaaaaaaaaa",
    "JOB_AT_MOST_FOR_ESNODE": "3",
    "JOB_SHARED_FOR_ESNODE": "True",
    "JOB_RETRIES_FOR_ESNODE": "2",
    "JOB_LOG_COPY_FOR_ESNODE": "/logs/%j.out",
}


def document_without_field(variable):
    document = {
        "name": "a",
        "command": ["true"],
        "devices": {"gpu": 1, "gpu_memory": "6GB"},
        "workdir": "/data",
    }
    if FIELD_VARIABLES[variable] != "interactive":
        document["checkpoint"] = {"class": "app"}
    return document


def document_with_variable(variable):
    environment = {variable: AS_0_12_0_STORED[variable]}
    return document_without_field(variable) | {"environment": environment}


def spec_with_field(variable):
    key = KEYS[FIELD_VARIABLES[variable]]
    value = key.parse(AS_0_12_0_STORED[variable])
    return replace(spec_of(document_without_field(variable)), **{key.attribute: value})
