"""Takes the place of the scheduler, the kubelet and DNS for kubernetes-update.sh, in a container of boot.sh.

    kubelet.py                   runs the pods of the API server, and reports their status
    kubelet.py POD COMMAND …     runs a command in a pod, like kubectl exec

A real kubelet would change settings of the whole machine.
"""

import base64
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

API = "http://127.0.0.1:8001/api/v1/namespaces/default"
NODES = {"pinfold-0": "a", "pinfold-1": "a", "pinfold-2": "b"}
# For this long, DNS keeps the old address of a replaced pod.
DNS_SECONDS = 15
ADDRESSES = {}
DNS_LOCK = threading.Lock()


def api(path, method="GET", body=None):
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{API}/{path}", data, {"Content-Type": kind}, method=method)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


def secret(name):
    return {key: base64.b64decode(value).decode() for key, value in api(f"secrets/{name}")["data"].items()}


def environment(name, container):
    variables = {"PATH": os.environ["PATH"], "HOME": "/tmp", "IPFS_CLUSTER_PATH": "/data"}
    for source in container["envFrom"]:
        if "secretRef" in source:
            variables |= secret(source["secretRef"]["name"])
        else:
            variables |= api(f"configmaps/{source['configMapRef']['name']}")["data"]
    fields = {"metadata.name": name, "spec.nodeName": NODES[name]}
    for variable in container["env"]:
        text = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
    return variables | {"CLUSTER_IPFS_ROUTERS": "", "CLUSTER_EMBEDDED_BOOTSTRAP": ""}


def start(name, container, command, **options):
    """Starts a command as process 1, with the network, the volumes and the variables of a container."""
    script = ""
    for mount in container["volumeMounts"]:
        script += f"mkdir -p {mount['mountPath']}; mount --bind /pods/{name}/{mount['name']} {mount['mountPath']}; "
    script += 'cd /; exec setpriv --reuid 1000 --regid 1000 --clear-groups "$@"'
    isolation = ["ip", "netns", "exec", name, "unshare", "--mount", "--pid", "--fork", "--mount-proc"]
    arguments = [*isolation, "sh", "-ec", script, "sh", *command]
    return subprocess.Popen(arguments, env=environment(name, container), **options)


def create_volumes(name, volumes):
    for volume in volumes:
        folder = Path("/pods", name, volume["name"])
        if "persistentVolumeClaim" not in volume:
            shell(f"rm -rf {folder}")
        shell(f"install -d -o 0 -g 1000 -m 2775 {folder}")
        if "secret" in volume:
            for file, text in secret(volume["secret"]["secretName"]).items():
                (folder / file).write_text(text)


def publish(name, address):
    with DNS_LOCK:
        ADDRESSES[name] = address
        lines = [f"{address} {pod}.pinfold-peers\n" for pod, address in ADDRESSES.items()]
        Path("/etc/hosts.new").write_text("127.0.0.1 localhost\n" + "".join(lines))
        os.rename("/etc/hosts.new", "/etc/hosts")


def report(name, address, is_ready):
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    print(now, name, "is ready" if is_ready else "is not ready", flush=True)
    condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
    api(f"pods/{name}/status", "PATCH", {"status": {"phase": "Running", "podIP": address, "conditions": [condition]}})


def probe_until_deleted(name, container, address):
    probe = container["readinessProbe"]
    failures = probe["failureThreshold"]
    reported = None
    while "deletionTimestamp" not in api(f"pods/{name}")["metadata"]:
        with open(f"/pods/{name}/probe", "w") as output:
            status = start(name, container, probe["exec"]["command"], stdout=output, stderr=output).wait()
        failures = failures + 1 if status else 0
        is_ready = failures < probe["failureThreshold"]
        if is_ready != reported:
            report(name, address, is_ready)
            reported = is_ready
        time.sleep(probe["periodSeconds"])


def run_pod(name, spec, number):
    address = f"10.77.0.{number}"
    shell(f"""ip netns add {name}; ip link add pod{number} type veth peer name eth0 netns {name}
        ip link set pod{number} master pods up; ip -n {name} address add {address}/24 dev eth0
        ip -n {name} link set lo up; ip -n {name} link set eth0 up""")
    threading.Timer(DNS_SECONDS if name in ADDRESSES else 0, publish, [name, address]).start()
    create_volumes(name, spec["volumes"])
    [container] = spec["containers"]
    with open(f"/pods/{name}/log", "a") as log:
        for init in spec["initContainers"]:
            assert start(name, init, init["command"], stdout=log, stderr=log).wait() == 0
        process = start(name, container, container["command"], stdout=log, stderr=log)

    probe_until_deleted(name, container, address)
    report(name, address, False)
    if "lifecycle" in container:
        assert start(name, container, container["lifecycle"]["preStop"]["exec"]["command"]).wait() == 0
    os.kill(int(subprocess.check_output(["pgrep", "--parent", str(process.pid)])), signal.SIGTERM)
    assert process.wait(spec["terminationGracePeriodSeconds"]) == 0
    shell(f"ip link delete pod{number}; ip netns delete {name}")
    api(f"pods/{name}?gracePeriodSeconds=0", "DELETE")


def run_all_pods():
    numbers = itertools.count(10)
    while True:
        for pod in api("pods?fieldSelector=spec.nodeName=")["items"]:
            name = pod["metadata"]["name"]
            api(f"pods/{name}/binding", "POST", {"metadata": {"name": name}, "target": {"name": NODES[name]}})
            threading.Thread(target=run_pod, args=(name, pod["spec"], next(numbers))).start()
        time.sleep(1)


if len(sys.argv) == 1:
    run_all_pods()
sys.exit(start(sys.argv[1], api(f"pods/{sys.argv[1]}")["spec"]["containers"][0], sys.argv[2:]).wait())
