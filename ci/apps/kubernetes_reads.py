"""Measures consistent reads through a real kube-apiserver. Start it with ci/apps/kubernetes_reads.sh.

The API server answers a consistent read from its cache, once that cache has reached the store's revision. If another
resource was written last, only a progress notification can bring the cache that far.
"""

import contextlib
import itertools
import statistics
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from control_plane import API_PORT, OBJECTS, connect, get, new_cluster, run, send, start_api_server
from polling import wait

DIRECTORY, ETCD, QUORATE = sys.argv[1:]
SECRETS = "/api/v1/namespaces/default/secrets"
# kubeadm starts etcd with this flag.
MEMBER_FLAGS = "--watch-progress-notify-interval=5s"
CONFIG_MAPS = 10
WRITE_PAUSE = 0.005


@dataclass(frozen=True)
class Read:
    name: str
    path: str
    seconds: float


READS = (
    # This list accepts a stale cache, so it shows the time that the client and the API server take. It also warms them up.
    Read("cached list", f"{OBJECTS}?resourceVersion=0", 2),
    Read("consistent get", f"{OBJECTS}/object-0", 5),
    Read("consistent list", OBJECTS, 5),
)


@contextlib.contextmanager
def writing_secrets() -> Iterator[threading.Event]:
    """Creates Secrets in the background, and sets the event after each one."""
    written = threading.Event()
    finished = threading.Event()

    def write() -> None:
        with contextlib.closing(connect(API_PORT)) as connection:
            for number in itertools.count():
                send(connection, SECRETS, {"metadata": {"name": f"secret-{number}"}}).read()
                written.set()
                if finished.wait(WRITE_PAUSE):
                    return

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield written
        finally:
            finished.set()
            writer.result()


def time_read(read: Read, written: threading.Event) -> list[float]:
    """Repeats a read, and returns its times in milliseconds."""
    times: list[float] = []
    deadline = time.monotonic() + read.seconds
    with contextlib.closing(connect(API_PORT)) as connection:
        connection.connect()
        while time.monotonic() < deadline or len(times) < 2:
            # Without a write since the previous read, the cache would already be up to date.
            written.clear()
            assert written.wait(30), "no Secret was written for 30 s"
            start = time.perf_counter()
            send(connection, read.path).read()
            times.append(1000 * (time.perf_counter() - start))
    return times


def measure(program: str, size: int) -> dict[Read, list[float]]:
    with new_cluster(program, size, MEMBER_FLAGS) as members:
        # Logging each request would add to its time.
        api_server = start_api_server(members, "--v=0")
        wait("the default namespace exists", lambda: get(API_PORT, "/api/v1/namespaces/default"))
        with contextlib.closing(connect(API_PORT)) as connection:
            for number in range(CONFIG_MAPS):
                send(connection, OBJECTS, {"metadata": {"name": f"object-{number}"}, "data": {"key": "value"}}).read()
        with writing_secrets() as written:
            times = {read: time_read(read, written) for read in READS}
        api_server.kill()
        api_server.wait()
    return times


def describe(times: list[float]) -> str:
    p90 = statistics.quantiles(times, n=10, method="inclusive")[-1]
    return f"{statistics.median(times):.1f} ({p90:.1f}, {len(times)})"


def print_row(endpoints: str, read: str, etcd: str, quorate: str, ratio: str) -> None:
    print(f"{endpoints:<11}{read:<17}{etcd:>22}{quorate:>22}{ratio:>16}")


def scenario() -> None:
    print("The times are in ms: median (p90, number of reads).")
    print_row("endpoints", "read", "etcd", "Quorate", "etcd / Quorate")
    for size in (1, 3):
        etcd = measure(ETCD, size)
        quorate = measure(QUORATE, size)
        for read in READS:
            ratio = statistics.median(etcd[read]) / statistics.median(quorate[read])
            print_row(str(size), read.name, describe(etcd[read]), describe(quorate[read]), f"{ratio:.1f}")


run(DIRECTORY, scenario)
