"""Runs the deployment guide as examples.py runs other pages, and checks the cluster that it leaves. See deploy.sh.

The guide removes and replaces members. Its shell then follows the recipes for certificates and for a new address.
The test provides only what the page lists as its requirements: the machines, SSH, Prometheus and the package.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

from containers import create_host, create_switch, run
from examples import DEPLOYMENT, REPOSITORY, ExampleError, Step, check, parse, script
from machines import Machine
from manual import shell
from polling import wait

SHARED = Path("/run/deploy")
HOME = Path("/root")
MEMBERS = {f"m{number}": f"10.0.0.{number}" for number in range(1, 8)}
# The page removes these members.
REMOVED = ("m4", "m5")
PROGRAMS = {"quorate": "QUORATE_BIN", "quoratectl": "QUORATECTL_BIN", "quorate-sim": "SIM_BIN"}
PAGE_TIMEOUT = 800
# The recipe for new addresses moves m3 here.
NEW_ADDRESS = "10.0.0.8"


def on(machine: Machine, commands: str) -> str:
    return shell(f"export QUORATECTL_CONTEXT=prod; {commands}", HOME, machine.entrance())


def boot(name: str, address: str) -> Machine:
    create_host(name, address)
    return Machine(name, SHARED)


def build_package() -> None:
    (programs := SHARED / "programs").mkdir()
    for name, variable in PROGRAMS.items():
        (programs / name).symlink_to(os.environ[variable])
    settings = [f"QUORATE_PROGRAMS={programs}", "QUORATE_PACKAGES=deb", "QUORATE_GZIP=1"]
    run("env", *settings, "node/deploy/release.sh", str(SHARED))


def provide_requirements(admin: Machine, members: list[Machine]) -> None:
    key = on(admin, "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub").strip()
    for member in members:
        on(member, f"echo '{key}' >.ssh/authorized_keys; systemctl start ssh")
    on(admin, f"ssh-keyscan {' '.join(MEMBERS.values())} >.ssh/known_hosts")
    on(admin, f"mv {SHARED}/*.deb .; systemctl enable --now prometheus")


def section(page: str, heading: str) -> list[Step]:
    """Returns the steps from `heading` to the next `##`, without the markers that adapt them to examples.py."""
    before, found, rest = DEPLOYMENT.with_name(page).read_text().partition(f"\n{heading}\n")
    assert found, f"{page} has no heading {heading!r}"
    text = re.sub(r"<!-- test: (run|skip,) .*? -->", "", rest.partition("\n## ")[0])
    return parse("\n" * (before + found).count("\n") + text)


def recipes() -> list[Step]:
    """Returns the steps that replace the CAs and move m3, with the events and the waits between them."""
    old, new = MEMBERS["m3"], NEW_ADDRESS
    readdress = f"ip address delete {old}/16 dev eth0; ip address add {new}/16 dev eth0"
    is_listed = f"quoratectl member list | grep 'm3, https://{new}:2380, https://{new}:2379'"
    return [
        *section("security.md", "## Renew certificates"),
        Step(0, f"ssh root@{old} systemd-run --on-active=1 --timer-property=AccuracySec=1ms sh -c \"'{readdress}'\""),
        Step(0, f"until ssh-keyscan {new} >>.ssh/known_hosts; do sleep 1; done"),
        *section("cluster.md", "## Move members"),
        Step(0, f"ssh root@{new} systemctl start quorate; until {is_listed}; do sleep 1; done; ./refresh"),
        Step(0, "quoratectl cert renew pki && distribute && quoratectl endpoint health --cluster"),
    ]


def follow_page(admin: Machine) -> str:
    """Runs the page and the recipes in one shell, and returns a summary."""
    steps = parse(DEPLOYMENT.read_text()) + recipes()
    (results := SHARED / "results").mkdir()
    (results / "page.sh").write_text(script(steps, results))
    command = [*admin.entrance(), "env", f"--chdir={HOME}", "timeout", str(PAGE_TIMEOUT), "bash", f"{results}/page.sh"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, check=False)
    return check(steps, results, timed_out=done.returncode == 124)


def check_settings(admin: Machine, members: list[Machine]) -> None:
    """Checks the promises of the page that its own commands do not show."""
    wait("a preferred member leads", lambda: re.search(r"Leader m[12],", on(admin, "quoratectl status")), pause=2)
    (status,) = json.loads(on(admin, "quoratectl status -w json"))["clusters"]
    priorities = {member["name"]: member.get("leader_priority", 0) for member in status["members"]}
    assert priorities == {"m1": 1, "m2": 1, "m3": 0, "m6": 0, "m7": 0}, priorities

    for member in members:
        variables = on(member, "cat /proc/$(systemctl show --value --property MainPID quorate)/environ").split("\0")
        assert "ETCD_CLIENT_CERT_AUTH=true" in variables, variables
        on(member, "grep -x ETCD_INITIAL_CLUSTER_STATE=existing /etc/quorate/quorate.conf")
        assert "unrecognized environment variable" not in (log := on(member, "journalctl --unit quorate")), log
        on(member, "systemctl is-enabled quorate; ! find /etc/quorate -name '*.key' -perm /077 | grep .")

    # The client port needs a certificate, and the peer port refuses a client's certificate.
    curl = "curl --silent --cacert pki/ca/{}.crt https://10.0.0.1:{}/version"
    client = "--cert pki/clients/app/client.crt --key pki/clients/app/client.key"
    on(admin, f"{curl.format('ca', 2379)} {client}")
    on(admin, f"! {curl.format('ca', 2379)}")
    refusal = on(admin, f"! {curl.format('peer-ca', 2380)} {client} --show-error 2>&1")
    assert "alert" in refusal, f"the connection to the peer port has failed for another reason: {refusal}"


def check_member_lists(admin: Machine, members: list[Machine]) -> None:
    """Checks that the context and Prometheus know the members, and that a founder's outdated list is harmless."""
    current = {f"{(MEMBERS | {'m3': NEW_ADDRESS})[member.name]}:2379" for member in members}
    endpoints = json.loads(on(admin, "quoratectl context show -w json"))["settings"]["endpoints"]
    assert {endpoint.removeprefix("https://") for endpoint in endpoints} == current, endpoints
    query = """promtool query instant http://localhost:9090 'up{job="quorate"}'"""
    instance = re.compile('instance="(.*?)"')
    wait("Prometheus scrapes the members", lambda: set(instance.findall(on(admin, query))) == current, pause=2)
    on(members[2], "systemctl stop quorate; rm -r /var/lib/quorate/member; timeout 60 systemctl start quorate")


def check_failures(admin: Machine, members: list[Machine]) -> None:
    """Checks that the context works without the preferred members, that an alert notices them, and that they return."""
    for member in members[:2]:
        member.cut_power()
    wait("a put succeeds", lambda: "OK" in on(admin, "quoratectl put app/color green || true"))
    query = """promtool query instant http://localhost:9090 'count(ALERTS{alertname="QuorateMemberDown"})'"""
    wait("an alert is pending for both members", lambda: "=> 2 " in on(admin, query), pause=2)
    for member in members[:2]:
        member.boot()
    wait("all members are back", lambda: "is healthy: 5 of 5" in on(admin, "quoratectl status"), pause=2)


def main() -> int:
    os.umask(0o022)
    create_switch("10.0.0.200")
    SHARED.mkdir()
    build_package()
    admin, members = boot("admin", "10.0.0.100"), [boot(name, address) for name, address in MEMBERS.items()]
    provide_requirements(admin, members)
    page = DEPLOYMENT.relative_to(REPOSITORY)
    try:
        summary = follow_page(admin)
        current = [member for member in members if member.name not in REMOVED]
        check_settings(admin, current)
        check_member_lists(admin, current)
        check_failures(admin, current)
    except (ExampleError, AssertionError) as error:
        for member in (member for member in members if member.launcher.poll() is None):
            print(f"--- {member.name}\n{on(member, 'journalctl --unit quorate --lines 5 --output cat')}")
        print(f"FAILED {page}: {error}")
        return 1
    print(f"ok     {page}: {summary}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
