"""Tests the rules of S3 providers and bucket policies on a mock. Run it as `ci/faults/archive.sh providers`."""

import contextlib
import os
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from archive_mock import Bucket, Request, Rule
from local_cluster import LocalCluster, Member, encode
from polling import TIMEOUT, wait

TMP = Path(os.environ.get("TMPDIR", ""))
SSE = "x-amz-server-side-encryption"
KMS_KEY = "arn:aws:kms:eu-west-1:111122223333:key/test"
DENIED = "403 AccessDenied"
PLAIN, SECURE = "endpoint=http://s3.test:PORT", "endpoint=https://s3.test:PORT"
IN_HOST = "endpoint=http://backups.s3.test:PORT"
written: dict[str, float] = {}


def accept(_: Request) -> bool:
    return False


def object_lock(it: Request) -> str | bool:
    has_checksum = it.has_digest("content-md5", "md5") or it.has_digest("x-amz-checksum-sha256", "sha256")
    return it.is_put and not has_checksum and "400 InvalidRequest"


def only_md5(it: Request) -> str | bool:
    return "400 InvalidArgument" if any("checksum" in name for name in it.headers) else object_lock(it)


def region(*names: str) -> Rule:
    return lambda it: it.region not in names and "400 AuthorizationHeaderMalformed"


def only_virtual(it: Request) -> str | bool:
    return not it.is_virtual and "403 SecondLevelDomainForbidden"


def encryption(kind: str, key: str = "") -> Rule:
    """Uploads must have these headers, and other requests must not."""
    return lambda it: (
        (it.signed(SSE), it.signed(f"{SSE}-aws-kms-key-id")) != ((kind, key) if it.is_put else ("", "")) and DENIED
    )


def one_write_per_second(it: Request) -> str | bool:
    if it.is_put:
        if time.monotonic() < written.get(it.key, 0) + 1:
            return "429 SlowDown"
        written[it.key] = time.monotonic()
    return False


def unordered(it: Request) -> bool:
    it.is_ordered = False
    return False


def no_offset(it: Request) -> bool:
    it.query.pop("start-after", None)
    return False


def no_deletion(it: Request) -> str | bool:
    return it.command == "DELETE" and DENIED


def no_listing(it: Request) -> str | bool:
    """Without s3:ListBucket, Amazon S3 also hides that an object is missing."""
    return it.command == "GET" and it.key not in it.server.objects and DENIED


def cold(it: Request) -> str | bool:
    return it.command == "GET" and it.key in it.server.objects and "heads/" not in it.key and "403 InvalidObjectState"


class Case(NamedTuple):
    name: str
    rule: Rule
    parameters: str = PLAIN
    variables: str = ""
    # A part of the output of `archive check`.
    output: str = "Members can archive here"
    # The URL parameter that the output advises.
    remedy: str = ""


WORKING = [
    Case("Amazon S3, Object Lock", object_lock),
    Case("Amazon S3, Object Lock with SHA-256", object_lock, f"{PLAIN}&checksum=sha256"),
    Case("Amazon S3, policy for SSE-S3", encryption("AES256"), f"{PLAIN}&sse=AES256"),
    Case("Amazon S3, policy for a KMS key", encryption("aws:kms", KMS_KEY), f"{PLAIN}&sse-kms-key-id={KMS_KEY}"),
    Case("Backblaze B2, Object Lock without x-amz-checksum", only_md5),
    Case("Cloudflare R2, region auto", region("auto", "us-east-1")),
    Case("Alibaba OSS and Tencent COS, bucket in the host name", only_virtual, f"{PLAIN}&style=virtual"),
    Case("endpoint with the bucket", only_virtual, f"{IN_HOST}/&style=virtual"),
    Case("one write per second to an object", one_write_per_second),
    Case("no start-after", no_offset, output="ignores start-after"),
    Case("general variables", region("a"), "", "AWS_DEFAULT_REGION=a AWS_ENDPOINT_URL=http://s3.test:PORT"),
    Case(
        "specific variables",
        region("b"),
        "",
        "AWS_DEFAULT_REGION=a AWS_REGION=b AWS_ENDPOINT_URL=http://localhost:1 AWS_ENDPOINT_URL_S3=http://s3.test:PORT",
    ),
    Case("the URL overrides variables", region("c"), f"{PLAIN}&region=c", "AWS_REGION=b AWS_ENDPOINT_URL=bad"),
    Case("AWS_REGION of another service", region("us-east-1"), PLAIN, "AWS_REGION=eu-west-1"),
    Case("missing AWS_CA_BUNDLE", accept, SECURE, f"AWS_CA_BUNDLE=/missing SSL_CERT_FILE={TMP}/tls.crt"),
    Case("unrelated AWS_CA_BUNDLE", accept, SECURE, f"AWS_CA_BUNDLE={TMP}/other.crt SSL_CERT_FILE={TMP}/tls.crt"),
    Case("private CA", accept, SECURE, f"AWS_CA_BUNDLE={TMP}/tls.crt"),
]
FAILING = [
    Case("Amazon S3, Object Lock without a checksum", object_lock, f"{PLAIN}&checksum=none", output="checksum and sse"),
    Case("Amazon S3, unmet policy", encryption("AES256"), output="add sse=AES256", remedy="sse=AES256"),
    Case("Amazon S3, other region", region("eu-west-1"), output="region=NAME", remedy="region=eu-west-1"),
    Case("Amazon S3, directory bucket", unordered, output="out of order"),
    Case("Amazon S3, Glacier", cold, output="storage class"),
    Case("Alibaba OSS, bucket in the path", only_virtual, output="add style=virtual", remedy="style=virtual"),
    Case("bucket in both places", accept, IN_HOST, output="add style=virtual", remedy="style=virtual"),
    Case("no replacement", lambda it: it.is_put and it.key in it.server.objects and DENIED, output="failed  replace"),
    Case("proxy with a size limit", lambda it: len(it.body) > 8 << 20 and "413 TooLarge", output="failed  store 16"),
    Case("no listing", no_listing, output="failed  read a missing object"),
    Case("no deletion", no_deletion, output="--archive-retention 0"),
    Case("unknown CA", accept, SECURE, output="certificate"),
    Case("missing CA bundle", accept, SECURE, "AWS_CA_BUNDLE=/missing", "AWS_CA_BUNDLE: "),
]


class Setup:
    """A running mock with the settings of a case."""

    def __init__(self, case: Case) -> None:
        self.bucket = Bucket(case.rule)
        if case.parameters == SECURE:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(TMP / "tls.crt", TMP / "tls.key")
            self.bucket.socket = context.wrap_socket(self.bucket.socket, server_side=True)
        self.bucket.start()
        port = str(self.bucket.server_port)
        self.url = f"s3://backups/cluster?{case.parameters.replace('PORT', port)}"
        variables = f"AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret {case.variables.replace('PORT', port)}"
        self.variables = dict(it.split("=", 1) for it in variables.split())

    def run(self, *words: str, code: int | None = 0) -> str:
        command = [os.environ["QUORATECTL_BIN"], *words]
        done = subprocess.run(command, env=self.variables, capture_output=True, text=True, check=False, timeout=TIMEOUT)
        assert code in (None, done.returncode), f"{words}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def advice(self, pattern: str, *words: str) -> str:
        """Runs a command, and returns the group that `pattern` matches in its refusal."""
        output = self.run(*words, code=None)
        found = re.search(pattern, output)
        assert found, output
        return found[1]

    @contextlib.contextmanager
    def member(self, *flags: str) -> Iterator[Member]:
        """Runs a member on the default port, and waits until it has archived a write."""
        with LocalCluster(TMP / "member", 1, 2379) as cluster:
            member, archive = cluster.members[0], [f"--archive={self.url}", "--archive-interval=100ms"]
            member.start([os.environ["QUORATE_BIN"]], *archive, *flags, variables=self.variables)
            cluster.wait_until_archived(1)
            cluster.wait_until_archived(put(member))
            yield member


def put(member: Member) -> int:
    return int(member.call("kv/put", {"key": encode("key")})["header"]["revision"])


def check_case(case: Case) -> None:
    setup = Setup(case)
    output = setup.run("archive", "check", setup.url, code=int(case in FAILING))
    assert case.output in output, output
    assert case.rule is no_deletion or not setup.bucket.objects, "the check has left objects behind"
    if case.remedy:
        setup.url += f"&{case.remedy}"
        setup.run("archive", "check", setup.url)
    flags = case.output.split() if case.output.startswith("--") else []
    if case in WORKING or case.remedy or flags:
        with setup.member(*flags):
            assert " to 2 " in setup.run("archive", "verify", setup.url)


def refused_credentials_work_as_advised() -> None:
    setup = Setup(Case("", accept))
    check, file = ["archive", "check", setup.url], TMP / "credentials"
    keys, setup.variables = setup.variables, {}
    flag = setup.advice("no credentials for S3: pass ([a-z-]+)", *check)
    in_url = setup.url.replace("//", "//id:secret@", 1)
    assert setup.advice(r"must not contain credentials: pass them with (\S+)", "archive", "check", in_url) == flag
    profile = "aws_access_key_id = id\naws_secret_access_key = secret\n"
    file.write_text(f"[a]\n{profile}[b]\n{profile}")
    setup.variables = {setup.advice(r"no \[default\]: set (\w+)", *check, flag, str(file)): "b"}
    setup.run(*check, flag, str(file))
    assert setup.advice(r"set (\w+ and \w+)", *check) == " and ".join(keys)
    setup.variables = keys
    setup.run(*check)


def cold_objects_are_requested_once() -> None:
    setup = Setup(Case("", accept))
    with setup.member():
        setup.bucket.rule = cold
    assert "InvalidObjectState" in setup.run("archive", "export", setup.url, f"{TMP}/cold.db", code=1)
    assert len(setup.bucket.refused) == len(set(setup.bucket.refused)), setup.bucket.refused


def a_pods_token_goes_to_the_private_server() -> None:
    (TMP / "token").write_text("token")
    role = f"AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_ROLE_ARN=role AWS_WEB_IDENTITY_TOKEN_FILE={TMP}/token"
    for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL=https://localhost:1 AWS_ENDPOINT_URL_STS"):
        variables = f"{role} AWS_CA_BUNDLE={TMP}/tls.crt {name}=https://s3.test:PORT"
        setup = Setup(Case("", lambda _: DENIED, SECURE, variables))
        output = setup.run("archive", "list", setup.url, "--archive-instance-role", code=1)
        assert any(method == "POST" for method, _ in setup.bucket.refused), output


def doctor_reports_failures_while_changes_are_uploaded() -> None:
    setup = Setup(Case("", no_deletion))
    with setup.member("--archive-retention=1s") as member:
        for _ in range(3):
            assert f"revision {put(member)} " in setup.run("archive", "base")
            time.sleep(1)
        assert "AccessDenied" in setup.run("archive", "expire", code=1)
        setup.bucket.rule = lambda it: (it.is_put and "/base/" in it.key and "400 QuotaExceeded") or no_deletion(it)
        put(member)
        assert "QuotaExceeded" in setup.run("archive", "base", code=1)

        def reports(text: str) -> bool:
            return text in setup.run("doctor", "-w", "json", code=None)

        wait("doctor reports both", lambda: reports("failed to store") and reports("failed to delete"), pause=2)
        revision = put(member)
        wait("changes are uploaded", lambda: member.metric("quorate_archive_restorable_revision") == revision)
        setup.bucket.rule = accept
        setup.run("archive", "expire")
        wait("the findings end", lambda: not reports('"kind":"archive"'), pause=2)

        setup.bucket.objects.clear()
        setup.run("archive", "expire", code=None)
        wait("doctor reports the loss", lambda: reports("found a gap"), pause=2)


def main() -> None:
    if os.getpid() != 1:
        sys.exit("run this test only through ci/faults/archive.sh, which isolates and stops the servers")
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=s3.test -addext subjectAltName=DNS:s3.test"
    for name in ("tls", "other"):
        files = ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
        subprocess.run(["openssl", *request.split(), *files], cwd=TMP, check=True, capture_output=True)
    word = " ".join(sys.argv[1:])
    cases = [case for case in WORKING + FAILING if word in case.name]
    tests = [
        refused_credentials_work_as_advised,
        cold_objects_are_requested_once,
        a_pods_token_goes_to_the_private_server,
        doctor_reports_failures_while_changes_are_uploaded,
    ]
    tests = [test for test in tests if word in test.__name__]
    assert cases or tests, f"no test's name contains {word!r}"
    for case in cases:
        print(case.name)
        check_case(case)
    for test in tests:
        print(test.__name__)
        test()
    print(f"ok: {len(cases) + len(tests)} tests have passed")


if __name__ == "__main__":
    main()
