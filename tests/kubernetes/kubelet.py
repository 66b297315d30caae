"""A substitute for the kubelets of all workers: it runs the scheduled pods, and serves their logs.

A pod has one container. There are no resource limits, seccomp profiles, service account tokens or
events. Without kube-proxy, only headless Services work.
"""

import ssl
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qsl, urlsplit

from tests.kubernetes.control_plane import GATEWAY, KUBELET_PORT, watch
from tests.kubernetes.pods import Pod


class LogHandler(BaseHTTPRequestHandler):
    """`GET /containerLogs/NAMESPACE/POD/CONTAINER`, which the API server calls."""

    def do_GET(self):
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        pod = self.server.pods.get(tuple(url.path.split("/")[2:4]))
        logs = pod.logs if pod else []
        if logs and query.get("previous") and "waiting" not in pod.state:
            logs = logs[:-1]
        self.send_response(200 if logs else 400)
        self.send_header("Content-Type", "text/plain")
        self.end_headers()
        if not logs:
            self.wfile.write(b"the container has not started, or has no previous run")
            return
        with logs[-1].open("rb") as log:
            lines = log.readlines()
            skipped = max(0, len(lines) - int(query.get("tailLines", len(lines))))
            self.wfile.write(b"".join(lines[skipped:]))
            while query.get("follow") and "running" in pod.state:
                time.sleep(0.25)
                self.wfile.write(log.read())

    def log_request(self, *_):
        pass


def serve_logs(pods):
    # The API server does not verify a kubelet's certificate, so its own will do.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("apiserver.crt", "apiserver.key")
    server = ThreadingHTTPServer((GATEWAY, KUBELET_PORT), LogHandler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.pods = pods
    server.serve_forever()


def run(images):
    pods = {}
    Thread(target=serve_logs, args=(pods,), daemon=True).start()
    for event, pod in watch("pods"):
        if "nodeName" not in pod["spec"]:
            continue
        metadata = pod["metadata"]
        key = metadata["namespace"], metadata["name"]
        if key not in pods or pods[key].uid != metadata["uid"]:
            pods[key] = Pod(pod, images)
            Thread(target=pods[key].run, daemon=True).start()
        if event == "DELETED" or "deletionTimestamp" in metadata:
            pods[key].delete(metadata.get("deletionGracePeriodSeconds", 0))
