"""Compares `quoratectl cert` with OpenSSL, Go and Java on a table of foreign CAs. Run ci/apps/certificates.sh."""

import itertools
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

SOURCES = Path(__file__).resolve().with_suffix("")
CREATE = "quoratectl cert create pki m=m.corp.test,10.0.0.1 --client root"
# With the same validity, an RSA CA would issue the same bytes again within one second.
RENEW = "quoratectl cert renew pki --days 400 --ca --ca-days 5000"
INSPECT = "quoratectl cert inspect pki"

PSS = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:32"
SERIAL = "authorityKeyIdentifier=keyid,issuer:always"
NAMES = "'nameConstraints=critical,permitted;DNS:corp.test,permitted;IP:10.0.0.0/255.0.0.0'"
OTHER_NAMES = "'nameConstraints=critical,permitted;DNS:other.test'"

# Every library must accept every pair of old and new files. The commands are in certificates/recipes.sh.
USABLE = {
    "rsa": "key=(rsa:2048); authority ca ca; server",
    "rsa-pss": f"key=(rsa:2048) signing=({PSS}); authority ca ca; server",
    "p384": "key=(ec -pkeyopt ec_paramgen_curve:P-384); authority ca ca; server",
    "ed25519": "key=(ed25519); authority ca ca; server",
    "req-x509": "openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=ca -days 90; server",
    "no-key-id": "authority ca ca subjectKeyIdentifier=none; server authorityKeyIdentifier=issuer:always",
    "serial-in-leaf": f"authority ca ca; server {SERIAL}",
    "serial-in-chain": f"authority root root; authority ca root {SERIAL}; server {SERIAL}",
    "offline-root": "authority root root; authority mid root; authority ca mid; rm root.key mid.key; server",
    "permitted-names": f"authority ca ca {NAMES}; server",
    "excluded-names": "authority ca ca 'nameConstraints=excluded;DNS:localhost'; server",
    "excluded-subject": "authority ca ca 'nameConstraints=excluded;dirName:dn' '[dn]' O=Other; server",
    "names-in-root": f"authority root root {NAMES}; authority ca root; server",
    "tls-usages": "authority ca ca extendedKeyUsage=serverAuth,clientAuth; server",
    "cfssl-rsa": "with_cfssl rsa 2048",
    "cfssl-ecdsa": "with_cfssl ecdsa 256",
    "kubeadm-rsa": "with_kubeadm RSA-2048",
    "kubeadm-ecdsa": "with_kubeadm ECDSA-P256",
}

# Every command must report this reason, and a library must confirm that the CA's certificates do not work.
UNUSABLE = {
    "other-names": (f"authority ca ca {OTHER_NAMES}", "is not permitted"),
    "other-names-in-root": (f"authority root root {OTHER_NAMES}; authority ca root", "is not permitted"),
    "other-subject": ("authority ca ca 'nameConstraints=permitted;dirName:dn' '[dn]' O=Other", "permit the subject"),
    "other-usage": ("authority ca ca extendedKeyUsage=codeSigning", "incompatible key usage"),
    "any-usage": ("authority ca ca extendedKeyUsage=anyExtendedKeyUsage", "anyExtendedKeyUsage"),
    "critical-extension": ("authority ca ca 1.2.3.4=critical,ASN1:NULL", "unhandled critical extension"),
    "path-length": ("sign root root basicConstraints=CA:true,pathlen:0; authority ca root", "path length"),
    "expired-root": ("signing=(-days -1); authority root root; signing=(); authority ca root; rm root.key", "expired"),
    "sha1": ("authority root root; signing=(-sha1); authority ca root; signing=()", "unsupported algorithm"),
}


@dataclass(frozen=True)
class Check:
    """A certificate for the libraries to verify."""

    purpose: str
    ca: Path
    cert: Path
    is_valid: bool = True


def shell(directory: Path, script: str, codes: tuple[int, ...] = (0,)) -> str:
    """Returns the output of `script`, which must exit with one of `codes`."""
    command = ["bash", "-euo", "pipefail", "-c", f'exec 2>&1; . "$0"; {script}', str(SOURCES / "recipes.sh")]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode in codes, f"{script} exited with code {result.returncode}: {result.stdout}"
    return result.stdout


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def usable(home: Path, recipe: str) -> list[Check]:
    old, new = home / "old", home / "pki"
    shell(new / "ca", f"{recipe}; cp ca.crt peer-ca.crt; cp ca.key peer-ca.key")
    shell(home, f"{CREATE}; {INSPECT}; cp -a pki old; {RENEW}; {INSPECT}; {CREATE}")
    leaves = [
        ("server", "ca/own.crt"),
        ("server", "members/m/server.crt"),
        ("server", "members/m/peer.crt"),
        ("client", "members/m/peer.crt"),
        ("client", "clients/root/client.crt"),
    ]
    trusted = "members/m/ca.crt"
    for name in [name for _, name in leaves] + ([] if "rm root.key" in recipe else [trusted]):
        assert (old / name).read_bytes() != (new / name).read_bytes(), f"{name} was not renewed"
    pairs = itertools.product([old, new], [old, new], leaves)
    return [Check(purpose, ca / trusted, cert / name) for ca, cert, (purpose, name) in pairs]


def unusable(home: Path, recipe: str, reason: str) -> list[Check]:
    shell(home / "pki/ca", f"{recipe}; server")
    shutil.copytree(home / "pki", home / "old")
    before = contents(home)
    for command in CREATE, INSPECT, RENEW:
        output = shell(home, command, (0, 1) if command == RENEW else (1,))
        assert reason in output, f"{command} does not report {reason!r}: {output}"
        may_write = command == RENEW and "rejected by members" not in output
        assert (contents(home) != before) == may_write, f"{command}: {output}"
    return [Check("server", home / "old/ca/ca.crt", home / "old/ca/own.crt", is_valid=False)]


def openssl(check: Check) -> str:
    command = ["openssl", "verify", "-auth_level", "2", "-purpose", f"ssl{check.purpose}", "-trusted", str(check.ca)]
    result = subprocess.run([*command, str(check.cert)], capture_output=True, text=True, timeout=60, check=False)
    return "ok" if result.returncode == 0 else result.stderr


def verify(checks: list[Check]) -> list[str]:
    """Describes each check that has the wrong result."""
    arguments = [str(word) for check in checks for word in (check.purpose, check.ca, check.cert)]
    go, java = (
        subprocess.check_output(command + arguments, text=True, timeout=600).splitlines()
        for command in (["verify-go"], ["java", "-XX:TieredStopAtLevel=1", str(SOURCES / "Verify.java")])
    )
    return [
        f"{check}: OpenSSL, Go and Java report {verdicts}"
        for check, *verdicts in zip(checks, map(openssl, checks), go, java, strict=True)
        if (set(verdicts) == {"ok"}) != check.is_valid
    ]


def main() -> None:
    known = [*USABLE, *UNUSABLE]
    rows = dict.fromkeys(sys.argv[2:] or known)
    if not set(rows) <= set(known):
        sys.exit(f"unknown row: choose from {', '.join(known)}")
    checks: list[Check] = []
    failures = []
    for row in rows:
        home = Path(sys.argv[1]) / row
        (home / "pki/ca").mkdir(parents=True)
        try:
            checks += usable(home, USABLE[row]) if row in USABLE else unusable(home, *UNUSABLE[row])
        except AssertionError as error:
            failures.append(f"{row}: {error}")
    failures += verify(checks)
    print(*failures, f"{len(rows)} CAs, {len(checks)} chains, {len(failures)} failures", sep="\n")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
