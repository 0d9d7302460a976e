"""Shortens every valid `wait_ms`, so that the long polls do not sleep."""

import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    for fields in (case.body, case.query):
        wait = str(fields.get("wait_ms")) if isinstance(fields, dict) else ""
        if wait.isascii() and wait.isdigit() and 1 < int(wait) <= 25000:
            fields["wait_ms"] = type(fields["wait_ms"])(1)
