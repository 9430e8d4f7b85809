"""Publishes a heartbeat under a lease with etcd3gw, and watches it, until it is killed: python agent.py URL...

After an error, it uses the next endpoint. ci/faults/twins_symptoms.py describes the output.
"""

import itertools
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import etcd3gw  # type: ignore

KEY = "services/python"
TTL, TIMEOUT, INTERVAL = 5, 3, 0.4


def report(activity: str, kind: str, detail: str = "") -> None:
    os.write(1, f"{time.time_ns() // 10**6}\t{activity}\t{kind}\t{' '.join(detail.split())}\n".encode())


class Agent:
    def __init__(self) -> None:
        self.lease = self.version = 0
        self.next_revision = 1

    def publish(self, client: etcd3gw.Etcd3Client) -> None:
        while True:
            self.lease = self.lease or client.lease(TTL).id
            lease = etcd3gw.Lease(self.lease, client)
            if lease.refresh() > 0:
                client.put(KEY, "alive", lease=lease)
                client.get(KEY)
                report("etcd3gw", "ok")
            else:
                report("etcd3gw", "lost lease")
                self.lease = 0
            time.sleep(INTERVAL)

    def watch(self, client: etcd3gw.Etcd3Client) -> None:
        """The library does not report the end of a watch, so only the missing heartbeats reveal it."""
        events: queue.Queue[Any] = queue.Queue()
        watcher = etcd3gw.watch.Watcher(client, KEY, events.put, start_revision=self.next_revision)
        try:
            while True:
                entry = events.get(timeout=TTL)["kv"]
                version = int(entry.get("version", 0))
                report("etcd3gw watch", "missed event" if version > self.version + 1 else "ok")
                self.version, self.next_revision = version, int(entry["mod_revision"]) + 1
        except queue.Empty:
            report("etcd3gw watch", "silent watch")
        finally:
            watcher.stop()


def with_failover(activity: str, work: Callable[[etcd3gw.Etcd3Client], None]) -> None:
    for url in itertools.cycle(map(urlsplit, sys.argv[1:])):
        try:
            work(etcd3gw.client(host=url.hostname, port=url.port, timeout=TIMEOUT, api_path="/v3/"))
        # The library raises the last two if a stream contains an error instead of a result.
        except (etcd3gw.exceptions.Etcd3Exception, OSError, KeyError, ValueError) as error:
            report(activity, "error", f"{type(error).__name__} {getattr(error, 'detail_text', error)}")
        time.sleep(INTERVAL)


agent = Agent()
threading.Thread(target=with_failover, args=("etcd3gw watch", agent.watch), daemon=True).start()
with_failover("etcd3gw", agent.publish)
