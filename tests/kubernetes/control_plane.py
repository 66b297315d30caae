"""The real control plane and CoreDNS, and a client of their API.

They run in the cluster's own network namespace, so the fixed ports conflict with nothing. Their
files are in the current directory.
"""

import json
import ssl
import subprocess
import time
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

GATEWAY = "10.244.0.1"
KUBELET_PORT = 10250
WORKERS = 8
SERVER = "https://127.0.0.1:6443"
TOKEN = "admin"
UNVERIFIED = ssl._create_unverified_context()

# With etcd 3.4.16, a watch of the cache may wait for ever for a progress notification.
API_SERVER = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=.
    --bind-address=127.0.0.1 --advertise-address={GATEWAY} --endpoint-reconciler-type=none
    --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer={SERVER}
    --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
    --token-auth-file=tokens.csv --authorization-mode=RBAC --watch-cache=false
    --disable-admission-plugins=TaintNodesByCondition"""
CLIENT_OPTIONS = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
# The workers send no heartbeats, so the lifecycle controller would evict their pods.
CONTROLLERS = f"""kube-controller-manager {CLIENT_OPTIONS} --flex-volume-plugin-dir=plugins
    --controllers=*,-node-lifecycle-controller"""
# The second block answers for the upstream resolver: no name exists outside the cluster.
COREFILE = f"""cluster.local in-addr.arpa {{
    bind {GATEWAY}
    errors
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig kubeconfig test
    }}
    cache 30
    loadbalance
}}
. {{
    bind {GATEWAY}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def request(method, path, body=None, timeout=60):
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    message = Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
    return urlopen(message, context=UNVERIFIED, timeout=timeout)


def api(method, path, body=None):
    """Return the response, or None if the object is missing or in conflict with the request."""
    try:
        with request(method, path, body) as response:
            return json.load(response)
    except HTTPError as error:
        reason = error.read().decode()
        if error.code in (404, 409) or "metadata.uid" in reason:
            return None
        error.add_note(reason)
        raise


def watch(resource):
    """Yield the type and object of each event, in all namespaces. Events may repeat."""
    path = f"/api/v1/{resource}?watch=true&timeoutSeconds=86400"
    while True:
        with suppress(OSError, HTTPException), request("GET", path, timeout=None) as lines:
            for event in map(json.loads, lines):
                if event["type"] != "ERROR":
                    yield event["type"], event["object"]
        time.sleep(1)


def kubeconfig(namespace):
    cluster = {"server": SERVER, "insecure-skip-tls-verify": True}
    context = {"cluster": "test", "user": "test", "namespace": namespace}
    parts = {"cluster": cluster, "user": {"token": TOKEN}, "context": context}
    lists = {f"{kind}s": [{"name": "test", kind: part}] for kind, part in parts.items()}
    return json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **lists})


def start():
    Path("tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
    Path("kubeconfig").write_text(kubeconfig("default"))
    Path("Corefile").write_text(COREFILE)
    subprocess.run(["openssl", "genrsa", "-out", "accounts.key", "2048"], check=True)
    wait_for("/readyz", spawn("etcd --data-dir=etcd"), spawn(API_SERVER))
    for number in range(1, WORKERS + 1):
        add_worker(f"worker{number}")
    clients = map(spawn, (CONTROLLERS, f"kube-scheduler {CLIENT_OPTIONS}", "coredns"))
    wait_for("/api/v1/namespaces/default/serviceaccounts/default", *clients)


def spawn(command):
    words = command.split()
    with open(f"logs/{words[0]}.log", "w") as log:
        return subprocess.Popen(words, stdout=log, stderr=log)


def wait_for(path, *processes):
    while not (ended := [each.args[0] for each in processes if each.poll() is not None]):
        with suppress(OSError), request("GET", path):
            return
        time.sleep(0.3)
    raise RuntimeError(f"{ended[0]} has ended; see its log in {Path('logs').resolve()}")


def add_worker(name):
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
    status = {
        "capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"},
        "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": GATEWAY}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
    }
    api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
