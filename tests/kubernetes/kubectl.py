"""A wrapper of kubectl that emulates `exec`: `kubectl.py KUBECTL CLUSTER_DIRECTORY ARGUMENT...`."""

import argparse
import json
import os
import signal
import subprocess
import sys
from pathlib import Path


def get(kubectl, *arguments):
    result = subprocess.run([*kubectl, "get", "-o", "json", *arguments], stdout=subprocess.PIPE)
    if result.returncode:
        sys.exit(result.returncode)
    return json.loads(result.stdout)


def running_pod(kubectl, target):
    pods = [get(kubectl, target if "/" in target else f"pod/{target}")]
    if pods[0]["kind"] != "Pod":
        labels = pods[0]["spec"]["selector"]["matchLabels"]
        pods = get(kubectl, "pods", "-l", ",".join(map("=".join, labels.items())))["items"]
    for pod in sorted(pods, key=lambda pod: "deletionTimestamp" in pod["metadata"]):
        if any("running" in each["state"] for each in pod["status"].get("containerStatuses", [])):
            return pod
    sys.exit(f"error: unable to upgrade connection: container not found in {target}")


def main(kubectl, directory, *arguments):
    own = arguments[: arguments.index("--")] if "--" in arguments else ()
    if "exec" not in own:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        os.execv(kubectl, [kubectl, *arguments])
    parser = argparse.ArgumentParser(prog="kubectl")
    parser.add_argument("verb", choices=["exec"])
    parser.add_argument("target")
    parser.add_argument("-n", "--namespace", default="")
    parser.add_argument("-i", "--stdin", action="store_true")
    options = parser.parse_args(own)
    pod = running_pod([kubectl, f"--namespace={options.namespace}"], options.target)
    enter = json.loads(Path(directory, "pods", pod["metadata"]["uid"], "exec.json").read_text())
    stdin = None if options.stdin else subprocess.DEVNULL
    if code := subprocess.call([*enter, *arguments[len(own) + 1 :]], stdin=stdin):
        code = 128 - code if code < 0 else code
        print(f"command terminated with exit code {code}", file=sys.stderr)
    sys.exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
