"""SeaweedFS as the S3 server for the tests of the archive."""

import atexit
import json
import random
import subprocess
from pathlib import Path
from xml.etree import ElementTree

from polling import TIMEOUT, wait

KEY, SECRET = "test-key", "test-secret"
# The test has its own network, but the server also creates sockets in /tmp, and names them after its gRPC ports.
PORTS = dict(zip(("master", "volume", "filer", "s3"), random.sample(range(11_000, 20_000), 4), strict=True))
GRPC_PORTS = {service: port + 10_000 for service, port in PORTS.items()}


class Storage:
    """A running server with an empty bucket."""

    def __init__(self, tmp: Path, address: str = "127.0.0.1") -> None:
        self.address, self.endpoint = address, f"http://{address}:{PORTS['s3']}"
        self.url = f"s3://backups/cluster?endpoint={self.endpoint}&region=us-east-1"
        self.directory = tmp / "seaweedfs"
        self.directory.mkdir()
        identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self.credentials = tmp / "credentials"
        self.credentials.write_text(f"[default]\naws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n")
        self.credentials_flag = f"--archive-credentials-file={self.credentials}"
        for service, port in GRPC_PORTS.items():
            atexit.register(Path(f"/tmp/seaweedfs-{service}-grpc-{port}.sock").unlink, missing_ok=True)
        self.start()
        wait(
            "the bucket exists", lambda: "<Name>backups<" in self.request("GET", "/") or self.request("PUT", "/backups")
        )

    def start(self) -> None:
        command = ["weed", "server", "-dir=.", "-s3", "-s3.config=s3.json"]
        command += [f"-ip={self.address}", f"-ip.bind={self.address}"]
        command += ["-master.telemetry=false", "-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64", "-volume.max=64"]
        command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-master.electionTimeout=1s"]
        for service, port in PORTS.items():
            command += [f"-{service}.port={port}", f"-{service}.port.grpc={GRPC_PORTS[service]}"]
        with self.directory.with_suffix(".log").open("a") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(TIMEOUT)

    def request(self, method: str, path: str) -> str:
        """Sends a request with curl, so that the test's view of the bucket does not depend on the code under test."""
        command = ["curl", "--silent", "--show-error", "--fail", "--max-time", "10", "--request", method]
        command += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY}:{SECRET}"]
        command += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", self.endpoint + path]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise OSError(f"{method} {path}: {done.stderr}")
        return done.stdout

    def objects(self) -> set[tuple[str, str]]:
        """Returns the name and the checksum of each object."""
        listing = ElementTree.fromstring(self.request("GET", "/backups"))
        assert listing.findtext("{*}IsTruncated") == "false", "the bucket has too many objects for one page"
        return {(it.findtext("{*}Key", ""), it.findtext("{*}ETag", "")) for it in listing.findall("{*}Contents")}
