"""A real Kubernetes on one machine, with a kubelet, containerd, kube-proxy and CoreDNS. It needs no registry.

It runs in namespaces and cgroups of its own, and keeps its files in memory. All of it ends with the first process of the
PID namespace. Call `enter_namespaces`, and then `start`.
"""
import contextlib
import hashlib
import io
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import time
from pathlib import Path

# Set in the process that runs in the namespaces.
MARK = "PHALANX_HAS_OWN_NAMESPACES"
MACHINE, MACHINE_IP = "machine", "10.200.0.2"
POD_NETWORK, SERVICE_NETWORK = "10.201.0.0/24", "10.202.0.0/24"
CGROUPS, STATE, LOGS = Path("/sys/fs/cgroup"), Path("/var/lib/test"), Path("/var/log/test")
CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
SANDBOX_IMAGE = "test.invalid/sandbox:1"
# A volume is never used for a second claim.
VOLUMES = 16
# The kubelet demands these values. They are global in the kernel, so it gets files in their place.
KUBELET_SYSCTLS = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
                   "kernel/keys/root_maxkeys": 1_000_000, "kernel/keys/root_maxbytes": 25_000_000}
COREFILE = f""".:53 {{
    bind {MACHINE_IP}
    errors
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {STATE}/kubeconfig test
        ttl 30
    }}
    cache 30
}}
"""
CONTAINERD_CONFIG = f"""version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{SANDBOX_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{os.environ.get("PHALANX_TOOLS")}/debian/usr/lib/cni"
conf_dir = "{STATE}/cni"
"""

# The processes of Kubernetes, by the names of their programs.
components = {}


def run(*command, stdin=""):
    return subprocess.run(command, input=stdin, check=True, capture_output=True, text=True).stdout


def until(what, condition):
    """Returns the first true result of `condition`. A failed command or connection counts as false."""
    deadline, last_error = time.monotonic() + 180, ""
    while time.monotonic() < deadline:
        for name, process in components.items():
            if process.poll() is not None:
                raise SystemExit(f"{name} has ended:\n{tail(LOGS / name)}")
        try:
            if result := condition():
                return result
        except (subprocess.CalledProcessError, OSError) as error:
            last_error = getattr(error, "stderr", error)
        time.sleep(1)
    raise SystemExit(f"timed out while waiting until {what}\n{last_error}")


def tail(path):
    return "\n".join(path.read_text(errors="replace").splitlines()[-20:])


def get(*arguments):
    return json.loads(run("kubectl", "get", "--output=json", *arguments))


def apply(*objects):
    run("kubectl", "apply", "--server-side", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def manifest(version, kind, name, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}} | fields


def enter_namespaces(image):
    """Runs this script again as root in new namespaces, with the archive of a Docker image as its standard input.

    Returns only in the namespaces.
    """
    if MARK in os.environ:
        isolate_files()
        create_network()
        return

    script = [sys.executable, "-B", *sys.argv]
    if os.geteuid() != 0:
        names = "PATH", "LD_LIBRARY_PATH", "PYTHONPATH", "PHALANX_TOOLS"
        os.execvp("sudo", ["sudo", "env", *(f"{name}={os.environ[name]}" for name in names), *script])

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    run("docker", "image", "inspect", image)
    with contextlib.ExitStack() as cleanup:
        cgroups = [cleanup.enter_context(temporary_cgroup(parent)) for parent in parent_cgroups()]
        join_cgroups = "".join(f"echo 0 >{shlex.quote(str(cgroup))}/cgroup.procs; " for cgroup in cgroups)
        archive = cleanup.enter_context(subprocess.Popen(["docker", "save", image], stdout=subprocess.PIPE))
        # Only processes of the new PID namespace join the cgroups, so that `delegate_controllers` can move them all.
        # The last shell stays as the first process, and reaps the orphans of containerd.
        test = subprocess.Popen(
            ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--fork",
             "--kill-child", "--mount-proc", "sh", "-ec", join_cgroups + 'exec "$@"', "sh",
             "unshare", "--cgroup", "sh", "-c", '"$@"; exit $?', "sh", *script],
            stdin=archive.stdout, env=os.environ | {MARK: "1"})
        cleanup.callback(test.kill)
        sys.exit(test.wait())


def cgroup_mounts():
    """Returns the path, the type and the options of each cgroup hierarchy."""
    mounts = (line.split()[1:4] for line in Path("/proc/self/mounts").read_text().splitlines())
    return [(Path(path), kind, options) for path, kind, options in mounts
            if kind in ("cgroup", "cgroup2") and Path(path).is_relative_to(CGROUPS)]


def parent_cgroups():
    """Returns a cgroup of each hierarchy, below which the test can have its own."""
    memberships = [line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    parents = []
    for path, kind, options in cgroup_mounts():
        if kind == "cgroup2":
            # In version 2, only the root can have both processes and children with controllers.
            parents.append(path)
        else:
            [own] = (own for controllers, own in memberships if controllers.split(",")[0] in options.split(","))
            parents.append(path / own.lstrip("/"))
    return parents


@contextlib.contextmanager
def temporary_cgroup(parent):
    cgroup = parent / f"phalanx-chart-{os.getpid()}"

    def remove():
        for folder, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(folder)
        return True

    cgroup.mkdir()
    try:
        # A new cpuset of version 1 is empty, and accepts no process.
        if (cgroup / "cpuset.effective_cpus").exists():
            for name in ("cpuset.cpus", "cpuset.mems"):
                (cgroup / name).write_text((parent / name).read_text())
        yield cgroup
    finally:
        until(f"the processes in {cgroup} have ended", remove)


def isolate_files():
    """Hides the state of the host, such as Docker's, and protects the global settings of the kernel."""
    for folder in ("/run", "/var/lib", "/var/log"):
        run("mount", "--no-mtab", "--types=tmpfs", "--options=mode=755", "tmpfs", folder)
    for folder in (STATE, LOGS):
        folder.mkdir()
    os.environ.update(HOME=str(STATE), TMPDIR=str(STATE), KUBECONFIG=str(STATE / "kubeconfig"), NO_PROXY="*", no_proxy="*")

    # The new mounts show only the devices and cgroups of these namespaces.
    hierarchies = cgroup_mounts()
    run("umount", "--lazy", "/sys")
    run("mount", "--types=sysfs", "--read-only", "sysfs", "/sys")
    has_only_version_2 = [path for path, _, _ in hierarchies] == [CGROUPS]
    if not has_only_version_2:
        run("mount", "--types=tmpfs", "tmpfs", CGROUPS)
    for path, kind, options in hierarchies:
        path.mkdir(exist_ok=True)
        run("mount", f"--types={kind}", f"--options={options}", kind, path)
    if has_only_version_2:
        delegate_controllers()

    for name in ("fs", "kernel", "vm"):
        run("mount", "--bind", "--read-only", f"/proc/sys/{name}", f"/proc/sys/{name}")
    for name, value in KUBELET_SYSCTLS.items():
        run("mount", "--bind", write(f"sysctl/{name}", f"{value}\n"), f"/proc/sys/{name}")
    # The kubelet needs shared mounts. `unshare` has already ended the propagation to the host.
    run("mount", "--make-rshared", "/")


def delegate_controllers():
    """Lets containers use the controllers of cgroup version 2, for which their parent must have no processes."""
    leaf = CGROUPS / "machine"
    leaf.mkdir()
    for pid in (CGROUPS / "cgroup.procs").read_text().split():
        (leaf / "cgroup.procs").write_text(pid)
    controllers = (CGROUPS / "cgroup.controllers").read_text().split()
    (CGROUPS / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in controllers))


def create_network():
    socket.sethostname(MACHINE)
    run("ip", "-batch", "-", stdin=f"""
        link set lo up
        link add eth0 type veth peer name outside
        link set outside up
        link set eth0 up
        address add {MACHINE_IP}/24 dev eth0
        route add default via 10.200.0.1
    """.strip() + "\n")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def write(name, content):
    """Writes text, or else JSON, to a file in `STATE`, and returns its path."""
    path = STATE / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


def spawn(program, *arguments):
    with open(LOGS / program, "w") as log:
        components[program] = subprocess.Popen([program, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def start(namespace):
    """Starts Kubernetes with the image from the standard input. `namespace` becomes the default of kubectl and Helm."""
    start_containerd()
    start_control_plane(namespace)
    start_machine()
    create_volumes()
    apply(manifest("v1", "Namespace", namespace))
    until("the machine is ready", lambda: run("kubectl", "wait", "--for=condition=Ready", f"node/{MACHINE}"))


def start_containerd():
    # With `ptp`, all packets of pods are routed, so Services work without the kernel module br_netfilter.
    addresses = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]}
    write("cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]})
    spawn("containerd", "--config", write("containerd.toml", CONTAINERD_CONFIG))
    until("containerd answers", lambda: run("ctr", "version"))

    load = ["ctr", "--namespace=k8s.io", "images", "import", "-"]
    subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
    subprocess.run(load, check=True, stdout=subprocess.DEVNULL, input=sandbox_archive())


def sandbox_archive():
    """Returns an image that only sleeps, in the format of `docker save`. It holds the namespaces of each pod."""
    layer = tar({"sleep": Path(shutil.which("busybox")).read_bytes()})
    config = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
              "config": {"Entrypoint": ["/sleep", "365d"]},
              "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}}
    index = [{"Config": "config.json", "RepoTags": [SANDBOX_IMAGE], "Layers": ["layer.tar"]}]
    return tar({"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(index).encode()})


def tar(files):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def start_control_plane(namespace):
    # The API server generates these files. Its key also signs the tokens of service accounts.
    chain, key = STATE / "apiserver.crt", STATE / "apiserver.key"
    # All components share one token. Pods have only the rights that RBAC gives them.
    tokens = write("tokens.csv", "admin,admin,1,system:masters\n")
    kubeconfig = write("kubeconfig", {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}],
        "clusters": [{"name": "test", "cluster": {"server": f"https://{MACHINE_IP}:6443", "certificate-authority": str(chain)}}],
        "users": [{"name": "test", "user": {"token": "admin"}}]})
    kubeconfig.chmod(0o600)

    spawn("etcd", f"--data-dir={STATE}/etcd")
    spawn("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={MACHINE_IP}", f"--cert-dir={STATE}",
          f"--token-auth-file={tokens}", "--authorization-mode=RBAC", f"--service-cluster-ip-range={SERVICE_NETWORK}",
          "--service-account-issuer=https://kubernetes.test", f"--service-account-key-file={key}",
          f"--service-account-signing-key-file={key}", "--kubelet-preferred-address-types=InternalIP")
    until("the API server is ready", lambda: run("kubectl", "get", "--raw=/readyz"))

    common = f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"
    spawn("kube-scheduler", *common)
    spawn("kube-controller-manager", *common, f"--root-ca-file={chain}", f"--service-account-private-key-file={key}",
          f"--flex-volume-plugin-dir={STATE}/volume-plugins")


def start_machine():
    kubeconfig = f"--kubeconfig={STATE}/kubeconfig"
    spawn("kubelet", kubeconfig, f"--node-ip={MACHINE_IP}", "--config", write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{CONTAINERD_SOCKET}",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [MACHINE_IP], "clusterDomain": "cluster.local", "resolvConf": str(write("resolv.conf", "")),
        "volumePluginDir": f"{STATE}/volume-plugins",
        # The kubelet must neither manage the host, nor depend on its swap or its free space.
        "protectKernelDefaults": True, "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "oomScoreAdj": 0,
        "failSwapOn": False, "localStorageCapacityIsolation": False, "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "0%"}}))
    # With 0, kube-proxy leaves these settings of the kernel alone.
    spawn("kube-proxy", kubeconfig, f"--cluster-cidr={POD_NETWORK}", "--oom-score-adj=0", "--conntrack-max-per-core=0",
          "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0")
    spawn("coredns", "-conf", write("Corefile", COREFILE))


def create_volumes():
    storage_class = manifest("storage.k8s.io/v1", "StorageClass", "local", provisioner="kubernetes.io/no-provisioner")
    storage_class["metadata"]["annotations"] = {"storageclass.kubernetes.io/is-default-class": "true"}
    this_machine = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [MACHINE]}]}
    volumes = []
    for number in range(VOLUMES):
        folder = STATE / f"volume-{number}"
        folder.mkdir()
        volumes.append(manifest("v1", "PersistentVolume", folder.name, spec={
            "storageClassName": "local", "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(folder)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [this_machine]}}}))
    apply(storage_class, *volumes)


def print_diagnostics():
    """Prints the state and the logs of the pods, which end with the namespaces."""
    for arguments in (["pods,persistentvolumeclaims", "--output=wide"], ["events", "--field-selector=type=Warning"]):
        subprocess.run(["kubectl", "get", "--request-timeout=10s", *arguments], stdout=sys.stderr)
    for log in (*LOGS.glob("kubelet"), *sorted(Path("/var/log/pods").glob("*/*/*.log"))):
        print(f"== {log}\n{tail(log)}", file=sys.stderr)
