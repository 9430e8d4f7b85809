"""Checks the chart without a cluster: `helm lint`, the rendered objects, and the errors for bad values."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from containers import run

CHART = "node/deploy/helm"
RECIPIENTS = f"age1{'q' * 58},age1{'p' * 58}"
EVERYTHING = (
    "backup.enabled=true,monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true,"
    "monitoring.labels.release=prometheus,tls.issuerRef.name=ca,antiAffinity=preferred,image.pullSecrets={registry},"
    "persistence.storageClass=fast,nodeSelector.disk=ssd,tolerations[0].operator=Exists,podAnnotations.a=b,"
    "priorityClassName=high,topologySpreadConstraints[0].maxSkew=1,extraArgs={--log-level=warn},"
    "archive.url=s3://b/p?region=r&endpoint=https://s3.example,archive.credentialsSecret=keys,archive.caSecret=ca,"
    f"archive.retention=0,archive.baseInterval=1d12h,archive.interval=30s,archive.recipients={{{RECIPIENTS}}},"
    "serviceAccount.create=true,serviceAccount.annotations.role=archiver"
)
# Each bad value, with a text that its error must contain.
BAD_VALUES = {
    "replicas=0": "replicas",
    "replicas=4": "1, 3, 5, 7",
    "replicas=three": "replicas",
    "maintenance=yes": "maintenance",
    "awaitRestore=yes": "awaitRestore",
    "replicaCount=3": "replicaCount",
    "antiAffinity=soft": "preferred",
    "persistence.size=8GB": "size",
    "backup.every=daily": "every",
    "backup.keep=0": "keep",
    "archive.url=/data/archive": "url",
    "archive.url=s3://b": "needs either",
    "archive.url=s3://b,archive.credentialsSecret=keys,archive.instanceRole=true": "not both",
    "archive.retention=7": "retention",
    "archive.interval=often": "interval",
    "archive.recipients={AGE-SECRET-KEY-1}": "recipients",
    "serviceAccount.name=Members": "name",
    "serviceAccount.name=db-quorate-scaler": "the scaler's account",
    "serviceAccount.annotations.role=archiver": "needs serviceAccount.create=true",
    "tls.enabled=false": "enabled",
    "extraArgs={log-level=warn}": "extraArgs",
    "extraArgs={--force-new-cluster}": "must not contain --force-new-cluster",
    "extraArgs={--initial-cluster-state=new}": "must not contain --initial-cluster-state=new",
}


def render(values: str, chart: str = CHART) -> dict[str, Any]:
    """Returns the objects of a release named db, by kind and name."""
    manifests = run("helm", "template", "db", chart, "--namespace=apps", "--set", values)
    text = run("kubectl", "label", "--local", "--filename=-", "--output=json", "unused-", stdin=manifests)
    objects = json.loads("[" + text.replace("\n}\n{", "\n},{") + "]")
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in objects}


def refusal(*arguments: str) -> str:
    done = subprocess.run(["helm", "template", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode != 0, f"helm accepts {arguments}"
    return done.stderr


def check_archive() -> None:
    def pod(values: str) -> Any:
        return render(values)["StatefulSet/db-quorate"]["spec"]["template"]["spec"]

    def flags(spec: Any) -> dict[str, str]:
        return dict(word.split("=", 1) for word in spec["containers"][0]["command"] if word.startswith("--archive"))

    full = pod(EVERYTHING)
    (mount,) = (it["mountPath"] for it in full["containers"][0]["volumeMounts"] if it["name"] == "archive")
    (sources,) = (it["projected"]["sources"] for it in full["volumes"] if it["name"] == "archive")
    files = {it["secret"]["name"]: f"{mount}/{it['secret']['items'][0]['path']}" for it in sources}
    assert flags(full) == {
        "--archive": "s3://b/p?region=r&endpoint=https://s3.example",
        "--archive-credentials-file": files["keys"],
        "--archive-ca-file": files["ca"],
        "--archive-retention": "0",
        "--archive-base-interval": "1d12h",
        "--archive-interval": "30s",
        "--archive-recipients": RECIPIENTS,
    }
    assert flags(pod(f"{EVERYTHING},archive.retention=7d"))["--archive-retention"] == "7d"
    # A null stands for a value that an earlier version of the chart did not have.
    plain, role = pod("archive=null"), pod("archive.url=s3://b,archive.instanceRole=true,archive.retention=null")
    assert plain == pod("archive.credentialsSecret=keys") and not flags(plain)
    assert flags(role) == {"--archive": "s3://b", "--archive-instance-role": "true"}
    assert role["volumes"] == plain["volumes"]
    print("ok: the archive's flags match its Secrets")


def check_service_account() -> None:
    for values, used, created in (
        ("replicas=3", None, {}),
        ("serviceAccount=null", None, {}),
        ("serviceAccount.name=own", "own", {}),
        ("serviceAccount.name=own,serviceAccount.create=true", "own", {"own": None}),
        (EVERYTHING, "db-quorate", {"db-quorate": {"role": "archiver"}}),
    ):
        objects = render(values)
        assert objects["StatefulSet/db-quorate"]["spec"]["template"]["spec"].get("serviceAccountName") == used, values
        accounts = [it["metadata"] for it in objects.values() if it["kind"] == "ServiceAccount"]
        assert {it["name"]: it.get("annotations") for it in accounts} == {"db-quorate-scaler": None, **created}, values
    print("ok: the members use the chosen service account")


def main(tmp: Path) -> None:
    for values in ("replicas=3", EVERYTHING):
        run("helm", "lint", "--strict", CHART, "--set", values)
    print("ok: helm lint")

    sizes = [render(f"replicas={replicas}") for replicas in (1, 3, 5, 7)]
    for objects in sizes[1:]:
        changed = [name for name in objects if objects[name] != sizes[0][name]]
        assert changed == ["Deployment/db-quorate-scaler"], f"replicas changes {changed}"
    assert "replicas" not in sizes[0]["StatefulSet/db-quorate"]["spec"]
    print("ok: replicas changes only the scaler")

    objects = render("backup.enabled=true")
    claims = (
        objects["StatefulSet/db-quorate"]["spec"]["volumeClaimTemplates"][0],
        objects["PersistentVolumeClaim/db-quorate-backup"],
    )
    member_gib, backup_gib = (int(it["spec"]["resources"]["requests"]["storage"].removesuffix("Gi")) for it in claims)
    quota_gib = int(re.findall(r"0 means (\d+) GiB", Path("docs/reference/server-flags.md").read_text())[0])
    keep = int(re.findall(r"--keep=(\d+)", json.dumps(objects))[0])
    # These are the rules in the manual's section "Volume sizes".
    assert member_gib >= 10 * quota_gib and backup_gib >= 1.5 * (keep + 1) * quota_gib, (member_gib, backup_gib)
    print("ok: the default volumes fit the default quota")

    version = re.findall(r'^version = "(.*)"$', Path("Cargo.toml").read_text(), re.MULTILINE)[0]
    run("helm", "package", CHART, "--destination", str(tmp))
    package = tmp / f"quorate-{version}.tgz"
    assert package.exists(), f"the version in Chart.yaml is not {version}"
    objects = render(EVERYTHING, str(package))
    assert objects["StatefulSet/db-quorate"]["spec"]["template"]["spec"]["containers"][0]["image"].endswith(version)
    monitoring = Path("node/deploy/monitoring")
    alerts = [rule["alert"] for rule in objects["PrometheusRule/db-quorate"]["spec"]["groups"][0]["rules"]]
    assert alerts == re.findall(r"- alert: (\w+)", (monitoring / "alerts.yml").read_text())
    dashboard = objects["ConfigMap/db-quorate-dashboard"]
    assert dashboard["data"]["quorate.json"] == (monitoring / "dashboard.json").read_text()
    assert {"release": "prometheus", "grafana_dashboard": "1"}.items() <= dashboard["metadata"]["labels"].items()
    members = objects["StatefulSet/db-quorate"]["spec"]["selector"]
    assert objects["PodMonitor/db-quorate"]["spec"]["selector"] == members
    assert "*.db-quorate-members.apps.svc" in objects["Certificate/db-quorate"]["spec"]["dnsNames"]
    print("ok: the packaged chart has the alerts and the dashboard")

    for value in ("true", "false", "null"):
        assert ("--await-restore" in json.dumps(render(f"awaitRestore={value}"))) == (value == "true"), value

    check_archive()
    check_service_account()

    for values, expected in BAD_VALUES.items():
        error = refusal("db", CHART, "--set", values)
        assert expected in error, f"{values}: {error}"
    assert "choose another release name" in refusal("x" * 50, CHART)
    print(f"ok: {len(BAD_VALUES)} bad values are rejected")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
