"""What schemathesis has to know about a gateway."""

import json

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData
from schemathesis.openapi.checks import RejectedPositiveData

LINES = "application/x-ndjson"


@schemathesis.hook
def before_load_schema(context, document):
    """By itself, the tool skips streams. With this and `items`, it checks each line."""
    for path in document["paths"].values():
        for operation in path.values():
            if lines := operation["responses"]["200"]["content"].get(LINES):
                lines["schema"] = {"type": "array", "items": lines["schema"]}


@schemathesis.deserializer(LINES)
def items(context, response):
    return [json.loads(line) for line in response.content.splitlines()]


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """The gateway also takes an array in place of an object, and no body in place of `[]`.

    The document leaves these forms out, so that generated clients have one type for each argument.
    Nor does it forbid the unknown fields that a service rejects: replies share its schemas, and may gain fields.
    """
    if isinstance(failure, RejectedPositiveData) and "unknown field `" in response.text:
        return False

    is_other_form = not response.request.body or "(was object, became array)" in failure.message
    return not (isinstance(failure, AcceptedNegativeData) and is_other_form)
