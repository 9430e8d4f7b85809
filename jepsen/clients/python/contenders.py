"""Competes in the server's Lock and Election services, until it is killed: python contenders.py URL...

Each contender starts at another endpoint, and uses the next one after an error. A key that a failed call leaves in the
queue would block the others, and is reported as "abandoned key". ci/faults/twins_symptoms.py describes the output.
"""

import base64
import http.client
import json
import os
import sys
import threading
import time
import urllib.request
from typing import Any

PATHS = {"lock service": "lock/lock", "election service": "election/campaign"}
CONTENDERS = 3
# The lease outlives the run, like one that a process keeps renewing.
TTL = 36_000
TIMEOUT = 3
INTERVAL = 0.2


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Contender:
    def __init__(self, activity: str, urls: list[str], position: int) -> None:
        self.activity = activity
        self.urls = urls
        self.position = position

    def report(self, kind: str) -> None:
        os.write(1, f"{time.time_ns() // 10**6}\t{self.activity}\t{kind}\t\n".encode())

    def call(self, path: str, **request: object) -> dict[str, Any] | None:
        """Returns None after an error. All errors count alike, because the contender reacts to them alike."""
        url = f"{self.urls[self.position % len(self.urls)]}/v3/{path}"
        try:
            with urllib.request.urlopen(url, json.dumps(request).encode(), TIMEOUT) as reply:
                return dict(json.load(reply))
        except OSError, http.client.HTTPException:
            self.report("error")
            self.position += 1
            time.sleep(INTERVAL)
            return None

    def retry(self, path: str, **request: object) -> dict[str, Any]:
        while (reply := self.call(path, **request)) is None:
            pass
        return reply

    def run(self) -> None:
        lease = int(self.retry("lease/grant", TTL=TTL)["ID"])
        key = encode(f"{self.activity}/{lease:x}")
        while True:
            has_won = self.call(PATHS[self.activity], name=encode(self.activity), lease=lease) is not None
            if has_won:
                self.report("ok")
                time.sleep(INTERVAL)
            was_queued = "deleted" in self.retry("kv/deleterange", key=key)
            if was_queued and not has_won:
                self.report("abandoned key")


for name in PATHS:
    for number in range(CONTENDERS):
        threading.Thread(target=Contender(name, sys.argv[1:], number).run).start()
