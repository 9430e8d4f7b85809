"""Runs the members and Prometheus for ci/deploy/monitoring.sh, and evaluates the queries."""

import base64
import json
import math
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

from launcher import Member, form_cluster, free_address

PATIENCE = 90  # seconds until every query must have returned data
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def ask(url, body=None, timeout=5):
    data = None if body is None else json.dumps(body).encode()
    with DIRECT.open(urllib.request.Request(url, data), timeout=timeout) as answer:
        return answer.read()


def can_archive(server):
    """Returns whether the server has --archive, which etcd lacks."""
    return b"--archive" in subprocess.run([server, "--help"], capture_output=True, timeout=PATIENCE).stdout


def start_members(server, folder, urls):
    members = [Member(folder / f"m{n}", url, f"http://{free_address()}") for n, url in enumerate(urls)]
    form_cluster(members)
    (folder / "archive").mkdir()
    flags = [f"--archive={folder}/archive"] if can_archive(server) else []
    for member in members:
        member.start([server], "--metrics=extensive", *flags)
        yield member.process


def load(urls, stop):
    """Sends a few writes, reads and lease requests per second to every member."""
    text = lambda words: base64.b64encode(words.encode()).decode()
    for n in range(1_000_000):
        url = urls[n % len(urls)]
        try:
            ask(f"{url}/v3/kv/put", {"key": text(f"k{n % 100}"), "value": text("v" * 100)})
            ask(f"{url}/v3/kv/range", {"key": text("k"), "range_end": text("l"), "limit": 10})
            ask(f"{url}/v3/lease/keepalive", {"ID": 1})
        except (OSError, urllib.error.URLError):
            pass  # The member has no leader yet.
        if stop.wait(0.05):
            return


def queries():
    """Yields each query with its source. Alert thresholds are removed, because a healthy cluster exceeds none."""
    for line in pathlib.Path("ci/deploy/monitoring.queries").read_text().splitlines():
        if line and not line.startswith("#"):
            yield "etcd", line
    ours = pathlib.Path("node/deploy/monitoring")
    for panel in json.loads((ours / "dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            expression = target["expr"].replace("$__rate_interval", "1m").replace("$cluster", "etcd")
            yield "dashboard", expression.replace("$instance", ".*")
    rules = (ours / "alerts.yml").read_text()
    # A healthy cluster has no time series for alarms.
    for name in sorted(set(re.findall(r"\b(?:etcd|grpc_server|os_fd|quorate_archive)_[a-z_]+", rules)) - {"etcd_debugging_server_alarms"}):
        yield "alerts", name


def has_data(prometheus, expression):
    answer = json.loads(ask(f"{prometheus}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"))
    return any(not math.isnan(float(series["value"][1])) for series in answer["data"]["result"])


def main(server):
    with tempfile.TemporaryDirectory() as name:
        folder, stop, processes = pathlib.Path(name), threading.Event(), []
        prometheus, *urls = (f"http://{free_address()}" for _ in range(4))
        targets = [url.removeprefix("http://") for url in urls]
        job = {"job_name": "etcd", "static_configs": [{"targets": targets}]}
        config = {"global": {"scrape_interval": "1s"}, "scrape_configs": [job]}
        (folder / "prometheus.yml").write_text(json.dumps(config))  # JSON is valid YAML.
        try:
            processes.extend(start_members(server, folder, urls))
            threading.Thread(target=load, args=(urls, stop), daemon=True).start()
            flags = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/tsdb"]
            flags.append(f"--web.listen-address={prometheus.removeprefix('http://')}")
            with open(folder / "prometheus.log", "w") as log:
                processes.append(subprocess.Popen(["prometheus", *flags], stderr=log))
            missing, until = list(queries()), time.monotonic() + PATIENCE
            if not can_archive(server):
                missing = [(origin, query) for origin, query in missing if "quorate_archive_" not in query]
            count = len(missing)
            while missing and time.monotonic() < until:
                time.sleep(1)
                try:
                    missing = [(origin, query) for origin, query in missing if not has_data(prometheus, query)]
                except (OSError, urllib.error.URLError):
                    continue  # Prometheus is starting.
            for origin, query in missing:
                print(f"no data ({origin}): {query}")
            print(f"{count - len(missing)} of {count} queries return data")
            return 1 if missing else 0
        finally:
            stop.set()
            for process in processes:
                process.terminate()
            for process in processes:
                process.wait(20)


sys.exit(main(sys.argv[1]))
