"""A Kubernetes cluster in its own network, mount and PID namespaces, with no route out.

    python -m tests.kubernetes.cluster DIRECTORY IMAGES
    DIRECTORY/run NAMESPACE SCRIPT

It needs root, a new directory, and the programs that `.ci/kubernetes` installs. The logs of the
control plane and of all containers stay in DIRECTORY/logs.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from threading import Thread

from tests.kubernetes import containers, control_plane, kubelet, volumes
from tests.kubernetes.images import Images

START_TIMEOUT_SECONDS = 180
# nsenter forwards no signal. Its death signals `timeout`, which signals the script's process group.
RUN = """\
cluster={directory}
export PATH={path} KUBECONFIG="$(mktemp -p "$cluster/clients")" KUBECACHEDIR="$cluster/clients"
export HELM_CACHE_HOME="$cluster/clients" no_proxy='*' NO_PROXY='*'
export LOCALDOMAIN="$1.svc.cluster.local svc.cluster.local cluster.local"
printf {kubeconfig} "$1" > "$KUBECONFIG"
exec nsenter --target={pid} --net --mount --pid env -C "$PWD" \\
    setpriv --pdeathsig=TERM timeout --kill-after=10 0 bash -ec "$2"
"""


class Cluster:
    def __init__(self, directory, images):
        self.directory, self.images = Path(directory).resolve(), images

    def __enter__(self):
        for name in ("bin", "clients", "logs"):
            (self.directory / name).mkdir(parents=True)
        # With process 1 of the namespace all others end. It is a shell, which reaps orphans.
        command = [
            *("setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc"),
            *("--kill-child", "bash", "-c", '"$@"; exit', "init", sys.executable, "-uc"),
            "import sys, tests.kubernetes.cluster as cluster; cluster._serve(sys.argv[1])",
            self.images.directory,
        ]
        log = self.directory / "logs/kubelet.log"
        with log.open("w") as output:
            self._process = subprocess.Popen(
                command,
                cwd=self.directory,
                env={"PATH": os.environ["PATH"], "PYTHONPATH": Path(__file__).parents[2]},
                umask=0o022,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        try:
            deadline = time.monotonic() + START_TIMEOUT_SECONDS
            while not (self.directory / "ready").exists():
                if self._process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"The cluster did not start. {log}:\n{log.read_text()}")
                time.sleep(0.2)
            self._write_programs()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        (self.directory / "run").unlink(missing_ok=True)
        if init := containers.child_of(self._process):
            os.kill(init, signal.SIGKILL)
        self._process.wait(60)

    def start(self, script, namespace="default", cwd=None):
        """Start `bash -e`, with all output in a pipe. `terminate()` ends its children too."""
        return subprocess.Popen(
            [self.directory / "run", namespace, script],
            cwd=cwd,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def run(self, script, namespace="default", cwd=None, timeout=600):
        with self.start(script, namespace, cwd) as process:
            try:
                output, _ = process.communicate(timeout=timeout)
            except subprocess.TimeoutExpired as error:
                error.add_note((error.output or b"").decode(errors="replace"))
                raise
            finally:
                process.terminate()
        return subprocess.CompletedProcess(script, process.returncode, output)

    def _write_programs(self):
        wrapper = Path(__file__).with_name("kubectl.py")
        kubectl = [sys.executable, "-IS", wrapper, shutil.which("kubectl"), self.directory]
        path = f"{self.directory}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
        programs = {
            "bin/kubectl": f'exec {shlex.join(map(str, kubectl))} "$@"\n',
            "run": RUN.format(
                directory=shlex.quote(str(self.directory)),
                path=shlex.quote(path),
                kubeconfig=shlex.quote(control_plane.kubeconfig("%s")),
                pid=containers.child_of(self._process),
            ),
        }
        for name, script in programs.items():
            (self.directory / name).write_text(f"#!/bin/bash\n{script}")
            (self.directory / name).chmod(0o755)


def _serve(images):
    """Run the cluster. This changes routes and mounts, so it must be in the new namespaces."""
    containers.create_cluster_network()
    control_plane.start()
    volumes.add_storage_class()
    Thread(target=volumes.provision, daemon=True).start()
    Path("ready").touch()
    kubelet.run(Images(images))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Cluster(sys.argv[1], Images(sys.argv[2])) as cluster:
        print(f"The cluster is ready: {cluster.directory}/run NAMESPACE SCRIPT", flush=True)
        signal.pause()
