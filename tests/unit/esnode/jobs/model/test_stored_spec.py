"""The journal stores a job's fields under their names, and reads what other releases stored."""

import json

import pytest

from esnode.jobs.model.field_variables import FIELD_VARIABLES
from esnode.jobs.model.spec import KEYS, OLDEST_SUPPORTED
from esnode.jobs.model.spec_parser import SpecRefused, document_of, spec_of, submitted_spec
from esnode.jobs.model.stored_spec import decode_stored_spec, encode_stored_spec
from tests.support.builders.job_fields import document_with_variable, spec_with_field

each_variable = pytest.mark.parametrize("variable", FIELD_VARIABLES)


@each_variable
def test_field_is_stored_under_its_name(variable):
    spec = spec_with_field(variable)

    stored = encode_stored_spec(spec)

    is_new = KEYS[FIELD_VARIABLES[variable]].since > OLDEST_SUPPORTED
    assert ("environment" in json.loads(stored)) == is_new
    assert decode_stored_spec(stored) == spec


@each_variable
def test_variable_that_0_12_0_stored_is_read_as_its_field(variable):
    stored = json.dumps(document_with_variable(variable))

    assert decode_stored_spec(stored) == spec_with_field(variable)


@each_variable
def test_submission_cannot_set_a_field_through_its_variable(variable):
    with pytest.raises(SpecRefused) as refused:
        submitted_spec(document_with_variable(variable))

    assert refused.value.lines == (
        f"environment: {variable} is reserved; set the field `{FIELD_VARIABLES[variable]}` instead",
    )


@pytest.mark.parametrize(
    "environment",
    [
        {"JOB_AT_MOST_FOR_ESNODE": "many"},
        {"JOB_AT_MOST_FOR_ESNODE": "0"},
        {"JOB_CHECKPOINT_PATH_FOR_ESNODE": "relative"},
        {"JOB_POWER_LIMIT_FOR_ESNODE": "300W"},  # the job has no GPU
    ],
)
def test_stored_variable_that_no_release_wrote_stays_a_variable(environment):
    document = {"name": "a", "command": ["true"], "environment": environment}

    assert decode_stored_spec(json.dumps(document)) == spec_of(document)


def test_fields_of_a_later_release_are_kept_but_cannot_be_submitted():
    document = {
        "name": "a",
        "command": ["true"],
        "devices": {"gpu": 1, "slices": [1, 2]},
        "window": {"begin": "22:00"},
    }

    spec = decode_stored_spec(json.dumps(document))

    assert [path for path, _ in spec.unknown_fields] == ["devices.slices", "window"]
    assert document_of(spec) == document
    with pytest.raises(SpecRefused, match="window: unknown field"):
        submitted_spec(document)
