"""Starts three members with the systemd unit's example configuration, and checks the pods' probes. See manifests.sh.

The test replaces the paths in the configuration, because it must not write to system directories.
"""
import configparser
import os
import shlex
import socket
import ssl
import subprocess
import sys
import time
import urllib.request

import yaml

SERVER, ETCD, TMP = sys.argv[1:]
CTL = os.path.join(os.path.dirname(SERVER), "quoratectl")
CERTS = os.path.join(TMP, "certs")
UNIT_CERTIFICATES = {"server.": "tls.", "peer.": "tls.", "peer-ca.": "ca.", "ca.": "ca."}
PATIENCE = 60


def wait(what, condition):
    """Returns the first true value of `condition`."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        if value := condition():
            return value
        time.sleep(0.05)
    raise SystemExit(f"FAILED: {what}")


class Member:
    """A process started with `command`, whose first word is replaced by `server`."""

    def __init__(self, server, name, command, env, paths):
        self.log = os.path.join(TMP, f"{name}.log")
        self.replace = lambda text: self.replaced(text, paths)
        self.env = {variable: self.replace(value) for variable, value in env.items()}
        command = [server, *map(self.replace, command[1:])]
        self.process = subprocess.Popen(command, env=self.env, stderr=open(self.log, "w"), cwd=TMP)

    @staticmethod
    def replaced(text, paths):
        for old, new in paths.items():
            text = text.replace(old, new)
        return text

    def text(self):
        with open(self.log) as log:
            return log.read()

    def is_ready(self):
        if self.process.poll() is not None:
            raise SystemExit(f"FAILED: {self.process.args} ended with {self.process.returncode}:\n{self.text()}")
        return "ready to serve client requests" in self.text()

    def anonymous_bytes(self):
        """Returns the resident memory without mapped files, whose share depends on the state of the page cache."""
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) * 1024 for line in status if line.startswith("RssAnon:"))


def ctl(endpoint, *args):
    tls = ["--cacert", f"{CERTS}/ca.crt", "--cert", f"{CERTS}/tls.crt", "--key", f"{CERTS}/tls.key"]
    command = [CTL, "--endpoints", endpoint, *tls, *args]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise SystemExit(f"FAILED: {command}: {done.stdout}{done.stderr}")
    return done.stdout


def serves(what, members, endpoints):
    """Checks that every member is ready, and that a write to one member reaches all of them."""
    for member in members:
        wait(f"{what}: no member is ready:\n{member.text()}", member.is_ready)
    ctl(endpoints[0], "put", "greeting", what)
    for endpoint in endpoints:
        found = ctl(endpoint, "get", "greeting", "--print-value-only").strip()
        assert found == what, (endpoint, found)
    print(f"ok: {what}, {len(members)} members", flush=True)


def idle_memory(members, endpoints):
    """Returns each member's anonymous memory in bytes, after some requests and metrics scrapes."""
    tls = ssl.create_default_context(cafile=f"{CERTS}/ca.crt")
    tls.load_cert_chain(f"{CERTS}/tls.crt", f"{CERTS}/tls.key")
    for n in range(100):
        endpoint = endpoints[n % len(endpoints)]
        ctl(endpoint, "put", f"key-{n}", "value")
        ctl(endpoint, "get", f"key-{n}")
        with urllib.request.urlopen(f"{endpoint}/metrics", context=tls) as metrics:
            metrics.read()
    return [member.anonymous_bytes() for member in members]


def compare_memory(ours, etcds):
    """Checks that every member of Quorate uses less memory than any member of etcd."""
    sizes = [", ".join(f"{size / 1e6:.1f}" for size in cluster) for cluster in (ours, etcds)]
    result = f"idle members have {sizes[0]} MB of anonymous memory, and etcd's have {sizes[1]} MB"
    if max(ours) >= min(etcds):
        raise SystemExit(f"FAILED: Quorate must use less memory than etcd, but its {result}")
    print(f"ok: {result}")


def stop(members):
    for member in members:
        member.process.terminate()
    for member in members:
        member.process.wait()


def read(file):
    with open(os.path.join("node/deploy", file)) as text:
        return text.read()


def unit(title, server):
    """Tests the systemd unit with its example configuration. A member must notify systemd when it is ready.

    Returns the idle memory of each member.
    """
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.optionxform = str
    parser.read_string(read("quorate.service"))
    service = parser["Service"]
    assert service["Type"] == "notify"
    lines = [line.split("=", 1) for line in read("quorate.conf").splitlines() if line and not line.startswith("#")]
    members, sockets = [], []
    for n, name in enumerate("abc", start=1):
        env = {"ETCD_DATA_DIR": f"{TMP}/{title}-{name}", **dict(lines)}
        for variable in env:
            if variable != "ETCD_INITIAL_CLUSTER":
                env[variable] = env[variable].replace("10.0.0.1", f"10.0.0.{n}")
        env["ETCD_NAME"] = name
        if n > 1:  # In this test, the members share a loopback address.
            env["ETCD_LISTEN_CLIENT_URLS"] = env["ETCD_LISTEN_CLIENT_URLS"].split(",")[0]
        ready = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        ready.bind(f"{TMP}/notify-{title}-{name}")
        ready.settimeout(PATIENCE)
        sockets.append(ready)
        env["NOTIFY_SOCKET"] = f"{TMP}/notify-{title}-{name}"
        paths = {f"/etc/quorate/{old}": f"{CERTS}/{new}" for old, new in UNIT_CERTIFICATES.items()}
        members.append(Member(server, f"{title}-{name}", shlex.split(service["ExecStart"]), env, paths))
    serves(f"systemd unit with {title}", members, [f"https://10.0.0.{n}:2379" for n in (1, 2, 3)])
    for ready in sockets:
        while b"READY=1" not in ready.recv(4096):
            pass
    memory = idle_memory(members, [f"https://10.0.0.{n}:2379" for n in (1, 2, 3)])
    stop(members)
    return memory


def pods():
    """Checks that the probes of the static pod and the StatefulSet use the port of --listen-metrics-urls."""
    (stateful_set,) = (file for file in yaml.safe_load_all(read("statefulset.yaml")) if file["kind"] == "StatefulSet")
    for pod in (yaml.safe_load(read("static-pod.yaml")), stateful_set["spec"]["template"]):
        container = pod["spec"]["containers"][0]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        (flag,) = (word for word in container["command"] if word.startswith("--listen-metrics-urls=http://"))
        for kind in ("startup", "readiness", "liveness"):
            get = container[f"{kind}Probe"]["httpGet"]
            assert flag.endswith(f"{get.get('host', '0.0.0.0')}:{ports[get['port']]}"), (flag, get)
    print("ok: the pods' probes use the metrics port")


pods()
compare_memory(unit("Quorate", SERVER), unit("etcd", ETCD))
print("3 passed, 0 failed")
