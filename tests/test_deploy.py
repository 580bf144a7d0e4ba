"""The packages, the image and the Compose file, each run outside the checkout."""

import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager
from functools import partial

import pytest

from support.manifests import DEPLOY, PASSWORD, Compose, assert_imports_from_a_pipe, call, eventually
from support.node import ROOT, binary, free_port
from support.resp import ReplyError
from support.sizes import full_only


def require(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    xtask = os.environ.get("PICCOLO_XTASK")
    if not xtask:
        pytest.skip("PICCOLO_XTASK is not set: run cargo xtask test --rest")
    out = tmp_path_factory.mktemp("dist")
    subprocess.run([xtask, "dist", "--binary", binary(), "--out", out], cwd=ROOT, check=True, umask=0o077)
    return out


def test_the_packaged_manual_has_every_file_that_it_links_to(dist, tmp_path):
    [tarball] = dist.glob("*.tar.gz")
    subprocess.run(["tar", "-xzf", tarball, "--strip-components=1"], cwd=tmp_path, check=True)
    manual = tmp_path / "share/doc/piccolo"
    links = [
        page.parent / target
        for page in manual.rglob("*.md")
        for target in re.findall(r"\]\(([\w./-]+)[#)]", page.read_text())
    ]
    assert manual / "docs/limits.md" in links
    assert [link for link in links if not link.exists()] == []


@full_only
def test_the_training_load_of_packages_gets_no_error_reply():
    xtask = os.environ.get("PICCOLO_XTASK")
    if not xtask:
        pytest.skip("PICCOLO_XTASK is not set: run cargo xtask test --full")
    subprocess.run([xtask, "dist", "--train", binary()], cwd=ROOT, check=True, timeout=600)


@contextmanager
def notifications(address):
    """Plays systemd's side of sd_notify."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(address))
        listener.settimeout(60)
        yield listener


def receive_until(listener, text):
    received = ""
    while text not in received:
        received += listener.recv(4096).decode()
    return received


@contextmanager
def service(machine, unit_path):
    """Runs a unit's command as its user, from READY=1 to a clean stop."""
    unit = dict(re.findall(r"^(\w+)=(.*)", machine.path(unit_path).read_text(), re.MULTILINE))
    assert unit["Type"] == "notify"
    machine.run("install", "-d", "-o", unit["User"], f"/var/lib/{unit['StateDirectory']}")
    path = machine.path("/run/notify")
    with notifications(path) as listener:
        path.chmod(0o666)
        user, env = (unit["User"], unit["Group"]), {"NOTIFY_SOCKET": "/run/notify"}
        machine.start(*unit["ExecStart"].split(), user=user, env=env, cwd=unit["WorkingDirectory"])
        receive_until(listener, "READY=1")
        yield
        machine.stop()
        receive_until(listener, "STOPPING=1")
    path.unlink()


def increment(machine):
    """INCR on the machine's own loopback."""
    script = "exec 3<>/dev/tcp/127.0.0.1/6379; echo INCR visits >&3; head -n 1 <&3"
    return int(machine.run("bash", "-ec", script).lstrip(":"))


def test_the_debian_package_installs_serves_upgrades_and_purges(dist, network_of, make_machine):
    require("dpkg-shlibdeps")
    machine = make_machine(network_of(1).enter(0), "debian", {"/mnt": dist})
    [package] = dist.glob("*.deb")
    # A database of its own: the host's may be changing. It lacks the dependencies.
    machine.run("mkdir", "-p", "/run/dpkg/updates", "/run/dpkg/info")
    dpkg = partial(
        machine.run, "dpkg", "--admindir=/run/dpkg", "--force-depends", "--force-unsafe-io", "--path-include=*"
    )
    assert "libc6 (>=" in dpkg("--field", f"/mnt/{package.name}", "Depends")
    dpkg("--install", f"/mnt/{package.name}")
    assert machine.run("stat", "-c", "%a %U:%G", "/etc/piccolo", "/usr/bin/piccolo").splitlines() == [
        "750 root:piccolo",
        "755 root:root",
    ]
    assert ".symtab" not in machine.run("readelf", "--sections", "/usr/bin/piccolo")
    unit = "/usr/lib/systemd/system/piccolo.service"
    with service(machine, unit):
        assert increment(machine) == 1
        config = machine.path("/etc/piccolo/piccolo.toml")
        config.write_text(config.read_text() + "timeout = 600\n")
        dpkg("--install", f"/mnt/{package.name}")
        assert "timeout = 600" in config.read_text()
    with service(machine, unit):
        assert increment(machine) == 2
    dpkg("--purge", "piccolo")
    assert not config.exists() and not machine.path("/usr/bin/piccolo").exists()
    assert machine.path("/var/lib/piccolo/node-19919").is_dir()


@full_only
def test_the_tarball_installs_as_documented(dist, network_of, make_machine):
    machine = make_machine(network_of(1).enter(0), "linux", {"/mnt": dist})
    [script] = re.findall(r"```sh\n(tar .*?)```", (ROOT / "docs/deployment.md").read_text(), re.DOTALL)
    machine.run("sh", "-ec", script, cwd="/mnt")
    with service(machine, "/usr/local/lib/systemd/system/piccolo.service"):
        assert increment(machine) == 1
    share = "/usr/local/share"
    complete = "COMP_WORDS=(piccolo node dr); COMP_CWORD=2; _piccolo piccolo dr node; echo $COMPREPLY"
    assert machine.run("bash", "-c", f". {share}/bash-completion/completions/piccolo; {complete}") == "drain\n"
    assert r"\-\-config" in machine.run("zcat", f"{share}/man/man1/piccolo.1.gz")
    assert r"\-\-address" in machine.run("zcat", f"{share}/man/man1/piccolo-status.1.gz")


def test_systemd_accepts_the_unit_and_rates_it_as_hardened(tmp_path):
    require("systemd-analyze")
    if "--offline" not in subprocess.check_output(["systemd-analyze", "--help"], text=True):
        pytest.skip("systemd-analyze is too old to rate a unit file")
    unit = tmp_path / "piccolo.service"
    unit.write_text((DEPLOY / unit.name).read_text().replace("/usr/bin/piccolo", f'"{binary()}"'))
    for check in (["verify", "--man=no"], ["security", "--offline=true", "--threshold=20"]):
        result = subprocess.run(["systemd-analyze", *check, unit], check=False, capture_output=True, text=True)
        assert result.returncode == 0 and unit.name not in result.stderr, result


def test_systemd_is_notified_only_when_the_cluster_has_formed(make_node):
    ports = [free_port(), free_port()]
    hosts = [f"127.0.0.1:{port}" for port in ports]
    first, second = (make_node(discovery__hosts=hosts, discovery__bind_port=port) for port in ports)
    name = f"piccolo-test-{os.getpid()}"
    with notifications(f"\0{name}") as listener:
        first.spawn(NOTIFY_SOCKET=f"@{name}")
        assert "READY=1" not in receive_until(listener, "STATUS=Waiting")
        with first.connect() as client, pytest.raises(ReplyError):
            client.call("GET", "key")
        assert not select.select([listener], [], [], 0)[0]
        second.spawn()
        receive_until(listener, "READY=1")


@full_only
@pytest.mark.heavy
def test_cargo_installs_it_from_git(tmp_path, make_node):
    signal.alarm(3600)  # A release build from scratch outlasts the bound on tests.
    command = ["cargo", "install", "--git", ROOT.as_uri(), "piccolo", "--locked", "--root", tmp_path]
    subprocess.run(command, cwd=tmp_path, env={**os.environ, "PROTOC": "/nonexistent"}, check=True)
    node = make_node()
    node.program = tmp_path / "bin/piccolo"
    assert node.start().client().incr("visits") == 1


@full_only
def test_the_image_serves_alone_and_needs_a_password_for_outside_clients(make_engine):
    engine = make_engine(2)
    first = engine.create("5f1c", "piccolo", "data:/data").start({})
    eventually(first.is_healthy, "the container is healthy")
    assert first.exec("id", "-un").stdout == "piccolo\n"
    assert increment(first.machine) == 1
    with socket.create_connection((first.address, 6379), 30) as outside:
        assert outside.recv(100).startswith(b"-DENIED")
    first.machine.stop()
    second = engine.create("9b2e", "piccolo", "data:/data").start({"PICCOLO_REDIS_PASSWORD": PASSWORD})
    eventually(second.is_healthy, "the new container is healthy")
    assert call(second, "GET", "visits") == b"1"


@full_only
def test_compose_forms_a_cluster_that_survives_down_and_up(make_engine):
    compose = Compose(make_engine(6))

    def up():
        containers = [compose.start(name) for name in compose.services]
        for container in containers:
            eventually(container.is_healthy, "the container is healthy")
        return containers

    containers = up()
    call(containers[0], "SET", "city", "Oslo")
    nodes = json.loads(containers[1].exec("piccolo", "status", "--json").stdout)["nodes"]
    assert sorted(node["name"] for node in nodes) == list(compose.services)
    assert_imports_from_a_pipe(containers[2])
    for container in containers:
        container.machine.stop()
    assert [call(container, "GET", "city") for container in up()] == [b"Oslo"] * 3
