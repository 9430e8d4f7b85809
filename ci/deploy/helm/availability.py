"""Installs the chart, and follows the parts of docs/operations/helm.md during which clients must keep working."""

import contextlib
import http.client
from pathlib import Path

from containers import run
from nodes import Node, exchange, is_ready
from polling import wait
from release import BASE, CERTS, CHART, WAIT, WORK, Cluster, connect, follow, terminal, wait_for_scaler


def is_refused(connection: http.client.HTTPSConnection, path: str) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException):
        exchange(connection, path)
        return False
    return True


def install(cluster: Cluster) -> None:
    WORK.mkdir()
    (WORK / "node").symlink_to(Path("node").absolute())
    restrict = "kubectl label namespace quorate pod-security.kubernetes.io/enforce=restricted"
    # 8Gi is the default of an earlier chart. An upgrade must keep it.
    follow("install", {"helm install": f"{restrict}\nhelm install '{BASE},persistence.size=8Gi'"})
    # An application's certificate has the same CA, but not the members' names.
    request = run("openssl", "req", "-new", "-key", f"{CERTS}/tls.key", "-subj", "/O=app")
    signing = ["-CA", f"{CERTS}/ca.crt", "-CAkey", f"{CERTS}/ca.key", "-set_serial", "2", "-days", "1"]
    run("openssl", "x509", "-req", *signing, "-out", f"{CERTS}/app.crt", stdin=request)
    assert len(cluster.voters()) == 3, "helm --wait returned early"
    run("helm", "upgrade", "quorate", CHART, BASE, "--reset-values", *WAIT)
    cluster.check(3, "an installation, and an upgrade from the earlier default size")

    address = cluster.address(0)
    assert exchange(connect(address, 2380, "tls.crt"), "/members")
    assert is_refused(connect(address, 2380), "/members"), "an application reaches the peer port"
    assert is_refused(connect(address, certificate=None), "/version"), "a client needs no certificate"


def check_logins() -> None:
    for pod in range(3):
        assert terminal(f"kubectl exec quorate-{pod} -- quoratectl user list") == "app\nroot\n"


def authenticate(cluster: Cluster) -> None:
    cluster.password = "first"
    with cluster.undisturbed(3, "enabling authentication"):
        follow("store-password", {"$password": cluster.password})
        # `change_password` needs a scaler that connected to every member before authentication was enabled.
        run("kubectl", "rollout", "restart", "deployment/quorate-scaler")
        wait_for_scaler()
        cluster.wait_for_log("quorate-scaler", "has 3 healthy members")
        follow("enable-authentication", {"$password": cluster.password})
        cluster.call(0, "auth/user/add", name="app", password="secret")
    check_logins()


def change_password(cluster: Cluster) -> None:
    follow("change-password", {"$password": "second"})
    cluster.password = "second"
    with cluster.undisturbed(3, "storing a new password"):
        # This makes the scaler log in to one member, and checks that a member can restart with an outdated password.
        cluster.delete("quorate-2")
        wait("quorate-2 is ready", lambda: is_ready(cluster.get("pods/quorate-2")), pause=1)
        cluster.wait_for_log("quorate-scaler", "refused the login")
        assert "authentication failed" in follow("replace-volume", check=False)
        assert is_ready(cluster.get("pods/quorate-1")), "a failed check has deleted the pod"
        follow("store-password", {"$password": cluster.password})
    check_logins()


def gather_on_worker(cluster: Cluster) -> tuple[int, Node]:
    """Puts the leader and the scaler on the same worker. Returns the leader's number and that node."""
    pod = next(pod for pod in range(3) if cluster.node(f"quorate-{pod}").name != "node-1")
    node = cluster.node(f"quorate-{pod}")
    if cluster.node("quorate-scaler") is not node:
        others = cluster.kube.nodes.keys() - {node.name}
        run("kubectl", "cordon", *others)
        run("kubectl", "rollout", "restart", "deployment/quorate-scaler")
        wait_for_scaler()
        run("kubectl", "uncordon", *others)
    cluster.make_leader(pod)
    return pod, node


def drain(cluster: Cluster) -> None:
    pod, node = gather_on_worker(cluster)
    with cluster.undisturbed(3, "a drain of the leader's node"):
        follow("drain", {"NODE": node.name})
        assert node.name not in [it["spec"].get("nodeName") for it in cluster.pods().values()]
        other = cluster.node(f"quorate-{(pod + 1) % 3}").name
        flags = "--timeout 10s --pod-selector app.kubernetes.io/component=member"
        assert "disruption budget" in follow("drain", {"NODE": f"{other} {flags}"}, check=False)
        run("kubectl", "uncordon", node.name, other)
        wait_for_scaler()


def cut_power(cluster: Cluster) -> None:
    pod, node = gather_on_worker(cluster)
    with cluster.undisturbed(3, "a power cut of the leader's node"):
        node.cut_power()
        wait("Kubernetes notices", lambda: not is_ready(cluster.get(f"pods/quorate-{pod}")), pause=1)
        node.power_on()
        cluster.kube.wait_for_nodes()
        wait_for_scaler()


def upgrade_image(cluster: Cluster) -> None:
    """Restarts the members with new addresses. The scaler's lookups make the leader's DNS cache differ from the others."""
    gather_on_worker(cluster)
    before = cluster.containers(3)
    # The next step needs room for five members on the three nodes.
    values = "antiAffinity=preferred,serviceAccount.create=true,tls.requireClientCertificates=false"
    with cluster.undisturbed(3, "an upgrade"):
        follow("upgrade", {"TAG": f"next,{values}"})
        assert not set(before) & set(cluster.containers(3)), "helm --wait returned early"
        follow("finalize")
    spec = cluster.get("pods/quorate-0")["spec"]
    assert spec["containers"][0]["image"].endswith(":next") and spec["serviceAccountName"] == "quorate"
    assert exchange(connect(cluster.address(0), certificate=None), "/version")


def grow_and_shrink(cluster: Cluster) -> None:
    before = cluster.containers(3)
    with cluster.undisturbed(5, "scaling from 3 to 5 members"):
        follow("scale")
        assert len(cluster.voters()) == 5, "helm --wait returned early"
    cluster.make_leader(4)
    with cluster.undisturbed(3, "scaling from 5 to 3 members, which removes the leader"):
        follow("scale", {"replicas=5": "replicas=3"})
    assert "Transferring leadership to quorate-" in terminal("kubectl logs deployment/quorate-scaler --container scale")
    assert cluster.containers(3) == before, "scaling restarted a member"
