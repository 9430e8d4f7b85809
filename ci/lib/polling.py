"""Waits for a condition in the scenarios that run real servers."""

import http.client
import time
from collections.abc import Callable

TIMEOUT = 180
# A call to a server that is not ready fails with one of these errors. KeyError means that a reply lacks a field, or that
# a pod does not exist yet.
CALL_ERRORS = (OSError, http.client.HTTPException, KeyError)


def wait(what: str, condition: Callable[[], object], pause: float = 0.3, timeout: float = TIMEOUT) -> None:
    """Calls `condition` every `pause` seconds until it returns a true value. Fails after `timeout` seconds."""
    deadline, problem = time.monotonic() + timeout, ""
    while True:
        try:
            if condition():
                return
        except CALL_ERRORS as error:
            problem = f": {error!r}"
        assert time.monotonic() < deadline, f"timed out waiting until {what}{problem}"
        time.sleep(pause)
